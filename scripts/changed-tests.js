// Selects the tests of changed files, for `npm test -- --changed`. Indirect imports of a source do not count: the agent imports nearly every
// module, and tests that start the program import none.
import { execFileSync } from 'node:child_process'
import { dirname, join } from 'node:path'
import { importsOf, reachableFrom } from './import-graph.js'
import { testFiles } from './test-files.js'

const root = dirname(import.meta.dirname)
const sharing = ['agent/mesh/sharing/']
const envoy = ['envoy/']
const edge = ['edge/']
const diagnostics = ['agent/operations/diagnostics/', 'e2e/diagnostics/']

/** The features whose tests are not in the mirrored folder. Each key is the start of a path, and each value lists the starts of paths in test/. */
export const features = {
  'src/agent/apis/xds/': envoy,
  'src/agent/mesh/sharing/': ['e2e/sharing/'],
  'src/agent/operations/access/': [...sharing, 'e2e/sharing/access-reports'],
  'src/agent/operations/apps/': ['e2e/sharing/apps'],
  'src/agent/operations/diagnostics/': diagnostics,
  'src/agent/operations/drain/': ['e2e/peering/cluster-drain'],
  'src/agent/state/catalog/entries/': sharing,
  'src/agent/wiring/': ['agent/wiring/', 'e2e/main-job', 'e2e/hosts/hosts.'],
  'src/cli/commands/dev/': ['e2e/demo', 'e2e/dev-servers'],
  'src/cli/commands/diagnostics/': diagnostics,
  'src/cli/commands/kubernetes/': ['kubernetes/'],
  'src/cli/commands/peering/': ['e2e/peering/token'],
  'src/cli/commands/proxies/connect/': ['envoy/commands'],
  'src/cli/commands/sharing/': [...sharing, 'e2e/sharing/'],
  'src/cli/commands/sharing/guest/': ['e2e/guests/'],
  'src/cli/commands/up/': ['e2e/up.', 'e2e/up-'],
  'src/index.ts': ['embedding'],
  'src/mesh/access/': sharing,
  'src/mesh/apply/': ['agent/operations/apply/'],
  'src/mesh/catalog/': ['agent/state/catalog/'],
  'src/mesh/diagnostics/': ['agent/operations/diagnostics/'],
  'src/mesh/edge/': edge,
  'src/mesh/envoy/': envoy,
  'src/mesh/failures/': ['agent/mesh/traffic/causes', 'failure-log'],
  'src/mesh/filter/': ['agent/apis/http/filter'],
  'src/mesh/sharing/': sharing,
  'src/proxy/by-name/': ['proxy/by-name.', 'e2e/by-name.'],
  'src/proxy/capture/': ['transparent/'],
  'src/proxy/edge/': edge,
  'src/proxy/gateway/guests/': ['e2e/guests/'],
  'src/proxy/shared/': ['e2e/proxies/shared-sidecar.'],
  'src/proxy/terminating/': ['e2e/proxies/terminating-'],
  'src/registration/': ['cli/registration', 'e2e/hosts/own-node'],
  'src/wire/api/': ['agent/apis/http/'],
  'src/wire/envoy/': envoy,
  'src/wire/gen/': ['wire/peering/'],
  'src/wire/proto/': ['wire/peering/'],
  'src/wire/proxies/': ['proxy/control/', 'agent/apis/http/internal'],
  'bench/': ['bench/'],
  'certs/': ['certs/'],
  'deploy/': ['kubernetes/chart'],
  'examples/': ['examples'],
  'package.json': ['package'],
  'scripts/': ['test-runner', 'lint-rules'],
  'scripts/build': ['package'],
  'scripts/release': ['release/'],
  'test/golden/': ['golden-pairs', 'agent/apis/http/golden', 'agent/mesh/dns/golden'],
  'test/golden/released/': ['released'],
}

/** Returns the tests in the folder that mirrors that of `path`, or else in the nearest folder above it that has any, except test/ itself. */
function nearestTests(path, tests) {
  for (let folder = dirname(path).replace(/^(?:src|test)\b/, 'dist/test'); folder.startsWith('dist/test/'); folder = dirname(folder)) {
    const found = tests.filter(test => dirname(test) === folder)
    if (found.length > 0) return found
  }
  return []
}

/** Returns those of `tests` that cover a file, whose path is relative to the repository. The file may have been deleted. */
export function testsOf(path, tests = testFiles()) {
  const compiled = join('dist', path.replace(/\.ts$/, '.js'))
  if (path.endsWith('.test.ts')) return tests.filter(test => test === compiled)
  if (path.endsWith('.md')) return tests.filter(test => test === 'dist/test/docs.test.js')
  const isHelper = path.startsWith('test/')
  const imported = test => (isHelper ? reachableFrom([join(root, test)]) : new Set(importsOf(join(root, test))))
  const importers = tests.filter(test => imported(test).has(join(root, compiled)))
  if (isHelper && importers.length > 0) return importers
  const starts = Object.entries(features).flatMap(([start, each]) => (path.startsWith(start) ? each : []))
  const ofFeatures = tests.filter(test => starts.some(start => test.startsWith(`dist/test/${start}`)))
  return [...new Set([...importers, ...nearestTests(path, tests), ...ofFeatures])]
}

/** Returns the tests of the files that differ from the last commit, and as `untested` the files for which it found none. */
export function testsOfChanges() {
  const git = (...words) => execFileSync('git', words, { cwd: root, encoding: 'utf8' }).split('\0').filter(Boolean)
  const changed = [
    ...git('diff', '-z', '--name-only', '--no-renames', '--relative', 'HEAD'),
    ...git('ls-files', '-z', '--others', '--exclude-standard'),
  ]
  const all = testFiles()
  const found = changed.map(path => testsOf(path, all))
  return { tests: [...new Set(found.flat())], untested: changed.filter((_, i) => found[i].length === 0) }
}
