/** GET /v1/isthmus/imports. */
import { importsPath } from '../../../../wire/imports.ts'
import { importRows } from '../../../sharing/import-rows.ts'
import { permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import type { Route } from '../../route.ts'

export const importsRoute: Route = {
  method: 'GET',
  path: importsPath,
  needs: permissions(() => [
    { resource: 'mesh', access: 'read' },
    { resource: 'peering', access: 'read' },
  ]),
  what: 'lists which services here can call which services of peers, and on which terms',
  handler: call => json(importRows(call.unfiltered)),
}
