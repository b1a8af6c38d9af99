// DynamicUser silently overrides other settings of a unit, so the example units must state what systemd applies.
import { spawnSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import t from 'tap'

const analyze = (...args: string[]) => spawnSync('systemd-analyze', args, { encoding: 'utf8' }).stdout ?? ''
const skip = !analyze('--help').includes('--offline') && 'needs systemd-analyze 250 or later'

for (const name of readdirSync('examples/systemd').filter(each => each.endsWith('.service')))
  void t.test(name, { skip }, async t => {
    const text = readFileSync(`examples/systemd/${name}`, 'utf8')
    const dir = t.testdir({ 'applied.service': text, 'stated.service': text.replace('DynamicUser=yes', '') })
    const protections = (unit: string) =>
      analyze('security', '--offline=true', '--no-pager', `${dir}/${unit}.service`).match(/(?:Protect|Private|Restrict|NoNew)\w+=.*/g)
    const applied = protections('applied')?.map(line => line.replaceAll(/ +[\d.]*$| +(?= )/g, ''))
    const stated = protections('stated')?.map(line => line.replaceAll(/ +[\d.]*$| +(?= )/g, ''))
    t.ok(applied?.length, 'systemd reads the unit')
    t.same(stated?.sort(), applied?.sort(), 'DynamicUser changes no protection')
  })
