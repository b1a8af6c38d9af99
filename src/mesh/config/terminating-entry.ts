/** terminating-gateway entries: the external services that a gateway calls on behalf of mesh services. Validation uses Consul's error texts. */
import * as z from 'zod'
import { indexes } from './entry-members.ts'

export const TerminatingGateway = z.object({
  kind: z.literal('terminating-gateway'),
  name: z.string().default(''),
  services: z
    .array(
      z.object({
        name: z.string().default(''),
        caFile: z.string().optional(),
        certFile: z.string().optional(),
        keyFile: z.string().optional(),
        sni: z.string().optional(),
        disableAutoHostRewrite: z.boolean().optional(),
      }),
    )
    .nullable()
    .default(null),
  ...indexes,
})
export type TerminatingGateway = z.infer<typeof TerminatingGateway>
export type TerminatingLink = NonNullable<TerminatingGateway['services']>[number]

export function* terminatingProblems({ services }: TerminatingGateway): Iterable<string> {
  const names = new Set<string>()
  for (const { name, caFile, certFile, keyFile } of services ?? []) {
    if (name === '') yield 'Service name cannot be blank.'
    if (names.has(name)) yield `Service ${JSON.stringify(name)} was specified more than once within a namespace`
    names.add(name)
    if ((certFile || keyFile) && !(caFile && certFile && keyFile)) {
      yield `Service ${JSON.stringify(name)} must have a CertFile, CAFile, and KeyFile specified for TLS origination`
    }
  }
}
