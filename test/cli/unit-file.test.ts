// The units that `isthmus up` writes. e2e/up-systemd.test.ts runs them.
import { readFileSync } from 'node:fs'
import t from 'tap'
import { Host, roles } from '../../src/cli/commands/up/host.ts'
import { unitFile } from '../../src/cli/commands/up/unit-file.ts'

const [node, program] = ['/home/a b/.nvm/bin/node', '/home/a b/.nvm/lib/node_modules/isthmus/dist/bin/isthmus.js']
const host = new Host('/nonexistent/isthmus')

for (const role of roles) {
  const example = readFileSync(`examples/systemd/isthmus-${role}.service`, 'utf8').replace('ProtectHome=yes', 'ProtectHome=tmpfs')
  const protections = (unit: string) => unit.match(/^(?:Protect|Private|Restrict|Remove|NoNew|Lock|SystemCall).*/gm)!.sort()
  t.same(protections(unitFile(host, role, node, program)), protections(example), `the ${role} has the protections of the example`)
}

t.same(
  unitFile(host, 'agent', node, program).match(/(?<=^BindReadOnlyPaths=).*/gm),
  ['"/home/a b/.nvm/bin"', '"/home/a b/.nvm/lib/node_modules"'],
  'of a home directory, a unit sees only Node and the packages',
)
for (const path of ['/a\nUser=root', '/a%h', '/a$HOME', '/a"b', '/a:b'])
  t.throws(() => unitFile(new Host(path), 'agent', node, program), /cannot name/, `${JSON.stringify(path)} is refused`)
