// Generates parts of docs/ from the built program: routes, commands, flags, metrics and configuration keys. Replaces the text between
// `<!-- from the code: NAME -->` and `<!-- end -->`. The rest of a page is written by hand, and so is the last column of the tables of keys, which is kept.
// Run by `npm run docs`. `--check DIST` lists pages that differ from that build instead.
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { Command } from 'commander'

const root = dirname(dirname(fileURLToPath(import.meta.url)))
const [flag, given] = process.argv.slice(2)
const dist = flag === '--check' ? resolve(given) : join(root, 'dist')
const load = path => import(pathToFileURL(join(dist, 'src', path)).href)

const cell = text => String(text).replaceAll('|', '\\|').replaceAll('\n', ' ')
const code = text => `\`${text}\``
const table = (head, rows) =>
  [head, head.map(() => '---'), ...rows.map(row => row.map(cell))].map(row => `| ${row.join(' | ')} |`.replaceAll('|  |', '| |')).join('\n')

async function routes() {
  const { routes: all } = await load('agent/apis/http/routes.js')
  const families = new Map()
  for (const route of all) {
    const family = route.path.split('/').slice(0, 3).join('/')
    families.set(family, [...(families.get(family) ?? []), route])
  }
  const part = ([family, rows]) =>
    `## ${family}\n\n${table(
      ['Method', 'Path', 'Description'],
      rows.map(({ method, path, what }) => [method, code(path), what]),
    )}`
  return [...families].map(part).join('\n\n')
}

async function errors() {
  const { statuses } = await load('agent/apis/http/errors.js')
  return table(
    ['Code', 'Status'],
    Object.entries(statuses).map(([name, status]) => [code(name), status]),
  )
}

/** `cells` returns undefined for a reason that is not in this table. */
async function reasons(head, cells) {
  const { failureReasons } = await load('mesh/failures/failure-reasons.js')
  return table(
    head,
    [...failureReasons].flatMap(([name, row]) => (cells(row) ? [[code(name), ...cells(row)]] : [])),
  )
}

/** The command line program with all commands. */
async function program() {
  const { commands } = await load('cli/commands.js')
  const { withHttpFlags } = await load('cli/http-flags.js')
  const all = new Command('isthmus')
  const context = { env: {}, stdin: [], stdout: process.stdout, stderr: process.stderr }
  for (const group of commands) (await group.load())(all, context)
  return { all, common: withHttpFlags(new Command('any')).options }
}

/** Durations are numbers in ms inside the program. */
function defaultOf({ defaultValue, defaultValueDescription, flags, mandatory }, formatDuration) {
  if (mandatory) return 'required'
  if (defaultValue === undefined || defaultValue === false) return ''
  if (typeof defaultValue === 'number' && flags.includes('<duration>')) return formatDuration(defaultValue)
  return defaultValueDescription ?? String(defaultValue)
}

async function flagRows(options) {
  const { formatDuration } = await load('lib/duration.js')
  const shown = options.filter(({ hidden }) => !hidden)
  return table(
    ['Flag', 'Default', 'Description'],
    shown.map(option => [code(option.flags), defaultOf(option, formatDuration), option.description]),
  )
}

async function commandFlags() {
  const { common } = await program()
  return flagRows(common)
}

async function commands() {
  const { all, common } = await program()
  const isCommon = ({ flags }) => common.some(each => each.flags === flags)
  const parts = []
  const visit = async (command, path) => {
    if (command._hidden) return
    const usage = command.registeredArguments.map(each => {
      const name = each.name() + (each.variadic ? '...' : '')
      return each.required ? `<${name}>` : `[${name}]`
    })
    const takesCommon = command.options.some(({ long }) => long === '--http-addr')
    const own = command.options.filter(option => !(takesCommon && isCommon(option)) && !option.hidden)
    const heading = `${path.length > 1 ? '###' : '##'} isthmus ${path.join(' ')}`
    const line = code(['isthmus', ...path, ...usage, ...(own.length > 0 ? ['[flags]'] : [])].join(' '))
    const isGroup = command.commands.length > 0
    parts.push(
      [
        heading,
        `${command.description()}.`,
        ...(isGroup ? [] : [line + (takesCommon ? ', plus the [common flags](#common-flags)' : '')]),
      ].join('\n\n'),
    )
    if (own.length > 0) parts.push(await flagRows(own))
    for (const each of command.commands) await visit(each, [...path, each.name()])
  }
  for (const each of all.commands) await visit(each, [each.name()])
  return parts.join('\n\n')
}

async function metrics(which) {
  const { createRegistry } = await load('lib/metrics.js')
  const { ProxyMetrics } = await load('proxy/telemetry/metrics.js')
  const { peeringMetrics } = await load('agent/mesh/peering/metrics.js')
  const { dnsMetrics } = await load('agent/mesh/dns/metrics.js')
  const { nameMetrics } = await load('agent/client/dns/names.js')
  const { memberMetrics } = await load('agent/mesh/members/roster.js')
  const { serverMetrics } = await load('agent/apis/http/endpoints/agent/server-metrics.js')
  const { joinMetrics } = await load('agent/mesh/members/admission.js')
  const { expiryGauge } = await load('agent/apis/tls/certificate-expiry.js')
  const { meshMetrics } = await load('agent/operations/diagnostics/metrics.js')
  const { storeMetrics } = await load('agent/state/store/metrics.js')
  const { apiMetrics } = await load('agent/apis/http/metrics.js')
  const { measureLink } = await load('agent/client/link/metrics.js')
  const { envoyMetrics } = await load('agent/apis/xds/metrics.js')
  const agent = createRegistry('agent')
  peeringMetrics(agent, () => [])
  meshMetrics(agent, {})
  storeMetrics(agent)
  apiMetrics(agent)
  measureLink({}, agent, { monotonicMs: () => 0 })
  dnsMetrics(agent)
  nameMetrics(agent, { ageMs: 0, cache: { size: 0 } })
  memberMetrics(agent, () => [])
  joinMetrics(agent)
  envoyMetrics(agent)
  serverMetrics(agent, { servers: {} })
  expiryGauge(agent, () => 0)
  const registry = which === 'agent' ? agent : new ProxyMetrics('sidecar').registry
  return table(
    ['Metric', 'Type', 'Labels', 'Description'],
    registry
      .getMetricsAsArray()
      .filter(({ name }) => /^(?:isthmus|consul)_/.test(name))
      .map(({ name, type, labelNames = [], help }) => [code(name), type, labelNames.map(code).join(', '), help]),
  )
}

/** The last column of a table with three, by the key in the first. */
const descriptionsIn = text =>
  new Map([...text.matchAll(/^\| `([^`]+)` \|[^|]*\| (.*) \|$/gm)].map(([, key, what]) => [key, what.replaceAll('\\|', '|')]))

/** Kinds with the same section and condition share a row. */
async function problems(before) {
  const { problemKinds, kindOf } = await load('mesh/diagnostics/problem-kinds.js')
  const written = [...before.matchAll(/^\| (`[^|]+) \|[^|]*\| (.*) \|$/gm)]
  const rows = new Map()
  for (const kind of problemKinds) {
    const cells = [kindOf({ kind }).section, written.find(([, kinds]) => kinds.includes(code(kind)))?.[2] ?? 'TO BE WRITTEN']
    const known = rows.get(cells.join())
    rows.set(cells.join(), [known ? `${known[0]}, ${code(kind)}` : code(kind), ...cells])
  }
  return table(['Kind', 'Section of `check`', 'Condition'], [...rows.values()])
}

/** Keys of a schema with their defaults. Keys in blocks are written with a dot. */
async function servedKeys(before) {
  const { FileConfig } = await load('agent/config/schema.js')
  const { fileKeys } = await load('agent/config/split-unsupported.js')
  const { formatDuration } = await load('lib/duration.js')
  const rows = []
  const visit = (schema, path) => {
    const names = fileKeys(schema)
    Object.entries(schema.shape).forEach(([key, member], i) => {
      const name = [...path, names[i]].join('.')
      let inner = member
      let value
      while (inner.def.innerType !== undefined) {
        if (inner.def.type === 'default') value = inner.def.defaultValue
        inner = inner.def.innerType
      }
      if (inner.def.type === 'object' && path.length < 2 && !['service', 'check'].includes(name)) return visit(inner, [...path, names[i]])
      const isEmpty = value === undefined || (typeof value === 'object' && Object.keys(value).length === 0)
      const shown = isEmpty ? '' : key.endsWith('Ms') && typeof value === 'number' ? formatDuration(value) : JSON.stringify(value)
      rows.push([name, shown.replace(/^"(.*)"$/, '$1')])
    })
  }
  visit(FileConfig, [])
  const described = descriptionsIn(before)
  return table(
    ['Key', 'Default', 'Description'],
    rows.map(([key, value]) => [code(key), value === '' ? '' : code(value), described.get(key) ?? 'TO BE WRITTEN']),
  )
}

async function takenKeys() {
  const { UnservedConfig } = await load('agent/config/unserved.js')
  const { fileKeys } = await load('agent/config/split-unsupported.js')
  const { globalRegistry } = await import('zod')
  const byNote = new Map()
  const visit = (schema, path) => {
    const names = fileKeys(schema)
    Object.values(schema.shape).forEach((member, i) => {
      let note
      let inner = member
      for (;;) {
        note ??= globalRegistry.get(inner)?.note
        if (inner.def.innerType === undefined) break
        inner = inner.def.innerType
      }
      const name = [...path, names[i]]
      if (note !== undefined) byNote.set(note, [...(byNote.get(note) ?? []), name.join('.')])
      else if (inner.def.type === 'object') visit(inner, name)
    })
  }
  visit(UnservedConfig, [])
  return table(
    ['Note', 'Keys'],
    [...byNote].map(([note, keys]) => [note, keys.map(code).join(', ')]),
  )
}

/** The keys of `Config`, from the tables that decide which keys a write warns of. */
async function configKeys() {
  const { proxySettings, upstreamSettings } = await load('mesh/validation/registration-notes.js')
  const { centralKeys } = await load('mesh/validation/entry-notes.js')
  const { metricsKeys } = await load('mesh/config/metrics-settings.js')
  const { tracingKeys } = await load('mesh/config/tracing-settings.js')
  const { envoyKeys } = await load('mesh/catalog/envoy-keys.js')
  const keysOf = (settings, scope) => Object.keys(settings).filter(key => settings[key].scope === scope)
  const ofProxy = [...keysOf(proxySettings), ...tracingKeys]
  const onlyEnvoy = keys => [...keys].filter(key => !ofProxy.includes(key))
  return {
    proxy: { registration: ofProxy, '`proxy-defaults`': [...centralKeys, ...Object.keys(metricsKeys), ...tracingKeys] },
    upstream: { registration: keysOf(upstreamSettings) },
    envoy: {
      'A proxy, read when Envoy starts': onlyEnvoy(envoyKeys.ofBootstrap),
      'A proxy': [...keysOf(proxySettings, 'envoy'), ...onlyEnvoy(envoyKeys.ofSnapshot)],
      'An upstream': [...keysOf(upstreamSettings, 'envoy'), ...envoyKeys.ofUpstream],
    },
  }
}

async function describedConfigKeys(which, before) {
  const places = Object.entries((await configKeys())[which])
  const described = descriptionsIn(before)
  const placesOf = key => places.flatMap(([place, keys]) => (keys.includes(key) ? place : [])).join(', ')
  const keys = [...new Set(places.flatMap(([, each]) => each))].sort((a, b) => a.localeCompare(b, 'en'))
  return table(
    ['Key', 'Set in', 'Description'],
    keys.map(key => [code(key), placesOf(key), described.get(key) ?? 'TO BE WRITTEN']),
  )
}

async function envoyConfigKeys() {
  return table(
    ['`Config` of', 'Keys'],
    Object.entries((await configKeys()).envoy).map(([place, keys]) => [place, keys.map(code).join(', ')]),
  )
}

const parts = {
  routes,
  errors,
  commands,
  'codes of why': () => reasons(['Code', 'Meaning'], ({ why }) => why && [why]),
  'kinds of problems': problems,
  'failure reasons': () => reasons(['Reason', 'Envoy flag', 'Meaning'], ({ call }) => call && [call.flag, call.cause]),
  'flags of every call': commandFlags,
  'metrics of an agent': () => metrics('agent'),
  'metrics of a proxy': () => metrics('proxy'),
  'served keys': servedKeys,
  'taken keys': takenKeys,
  'keys of a proxy': before => describedConfigKeys('proxy', before),
  'keys of an upstream': before => describedConfigKeys('upstream', before),
  'keys for Envoy': envoyConfigKeys,
}

const differing = []
for (const name of readdirSync(join(root, 'docs')).filter(each => each.endsWith('.md'))) {
  const path = join(root, 'docs', name)
  const page = readFileSync(path, 'utf8')
  let written = page
  for (const [, part] of page.matchAll(/<!-- from the code: (.+) -->/g)) {
    const begin = `<!-- from the code: ${part} -->`
    const at = written.indexOf(begin) + begin.length
    const end = written.indexOf('<!-- end -->', at)
    written = `${written.slice(0, at)}\n\n${await parts[part](written.slice(at, end))}\n\n${written.slice(end)}`
  }
  if (written.includes('TO BE WRITTEN')) differing.push(`docs/${name}: say what each key does (TO BE WRITTEN)`)
  if (written === page) continue
  if (flag === '--check') differing.push(`docs/${name} is not what the program says: npm run docs`)
  else writeFileSync(path, written)
}
const definitions = (await load('kubernetes/resources/definitions.js')).definitionsTemplate()
const template = 'deploy/helm/isthmus/templates/crds.yaml'
if (flag !== '--check') writeFileSync(join(root, template), definitions)
else if (readFileSync(join(root, template), 'utf8') !== definitions) differing.push(`${template} is out of date: npm run docs`)
for (const each of differing) console.log(each)
process.exit(differing.length > 0 ? 1 : 0)
