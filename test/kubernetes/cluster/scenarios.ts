// Runs the tests with real pods: the named files, or all. PROJECT#NUMBER names a public report of another mesh.
import { resolve } from 'node:path'
import t from 'tap'

/** In the order in which they run, each with the files on whose cluster it builds. The first two always run. */
const needs: Record<string, string[]> = {
  tutorial: [],
  west: [],
  'two-clusters': [],
  customer: [],
  services: [],
  ports: [],
  store: [],
  pods: [],
  disruptions: ['pods'],
}

const named = process.argv.length > 2 ? process.argv.slice(2) : Object.keys(needs)
/** Modules outside the project, such as the journey of your own application. */
const modules = named.filter(each => each.includes('/'))
const unknown = named.find(each => !modules.includes(each) && !(each in needs))
if (unknown) throw new Error(`there is no scenario ${unknown}; name some of ${Object.keys(needs).join(', ')}, or the path of a module`)
const wanted = new Set(['tutorial', 'west', ...named, ...named.flatMap(each => needs[each] ?? [])])

process.on('exit', () => console.log(`${t.assertTotals.pass} passed, ${t.assertTotals.fail} failed`))
for (const name of Object.keys(needs)) if (wanted.has(name)) await import(`./${name}.js`)
for (const path of modules) await import(resolve(path))
