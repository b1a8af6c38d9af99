/** Checks real responses against the schemas that the OpenAPI document has for them. */
import { gunzipSync } from 'node:zlib'
import { Ajv, type ValidateFunction } from 'ajv'
import { openApi } from '../../src/agent/apis/http/openapi.ts'
import { parseTarget, Router } from '../../src/agent/apis/http/router.ts'
import { routes } from '../../src/agent/apis/http/routes.ts'
import type { Method } from '../../src/wire/api/api.ts'

interface Response {
  status: number
  headers: Record<string, string>
  body: Buffer
}

type Content = Record<string, { schema?: object } | undefined>

interface Document {
  paths: Record<string, Record<string, { responses: { 200?: { content: Content } } }>>
  components: object
}

/** The document lets later releases add members. Here a member that is not declared is a fault. */
const closed = (_key: string, value: { type?: unknown; properties?: unknown } | null) =>
  value?.type === 'object' && value.properties ? { additionalProperties: false, ...value } : value

let loaded: { router: Router; document: Document; ajv: Ajv } | undefined
const validators = new Map<object, ValidateFunction>()

function load() {
  const document = JSON.parse(JSON.stringify(openApi(routes)), closed) as Document
  return { router: new Router(routes), document, ajv: new Ajv({ strict: false, validateSchema: false, inlineRefs: false }) }
}

/** Returns how a response differs from its declaration. Errors, and the responses of Consul itself, are not checked. */
export function responseProblem(method: string, url: string, { status, headers, body }: Response): string | undefined {
  const target = parseTarget(url)
  if (status !== 200 || !target || headers['x-isthmus-commands'] === undefined) return undefined
  const { router, document, ajv } = (loaded ??= load())
  const routed = router.route(method, target)
  const route = routed.kind === 'route' ? routed.methods.get(method as Method) : undefined
  if (!route) return undefined
  const path = route.path.replace(/:(\w+)/g, '{$1}').replace('*', '{rest}')
  const content = document.paths[path]![method.toLowerCase()]!.responses[200]?.content
  if (!content) return 'the route is declared to fail'
  const type = headers['content-type']?.split(';')[0]
  if (type === undefined) return undefined
  const declared = content[type]
  if (!declared) return `the media type ${type} is not declared`
  const { schema } = declared
  if (!schema) return undefined
  if (!validators.has(schema)) validators.set(schema, ajv.compile({ ...schema, components: document.components }))
  const validate = validators.get(schema)!
  if (validate(JSON.parse(String(headers['content-encoding'] === 'gzip' ? gunzipSync(body) : body)))) return undefined
  // Each alternative of a union has its own errors. The deepest ones are most likely about the intended alternative.
  const depthOf = ({ instancePath }: { instancePath: string }) => instancePath.split('/').length
  const deepest = Math.max(...validate.errors!.map(depthOf))
  return validate
    .errors!.filter(each => depthOf(each) === deepest)
    .map(({ instancePath, message, params }) => `${instancePath} ${message} ${JSON.stringify(params)}`)
    .join('; ')
}
