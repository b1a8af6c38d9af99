// The units that `isthmus up` writes. scripts/systemd-hosts.sh runs them.
import { readFileSync } from 'node:fs'
import t from 'tap'
import { Host, roles } from '../../src/cli/commands/up/host.ts'
import { unitFile } from '../../src/cli/commands/up/unit-file.ts'

const [node, program] = ['/home/a b/.nvm/bin/node', '/home/a b/.nvm/lib/node_modules/isthmus/dist/bin/isthmus.js']
const host = new Host('/nonexistent/isthmus')

for (const role of roles) {
  const example = readFileSync(`examples/systemd/isthmus-${role}.service`, 'utf8').replace('ProtectHome=yes', 'ProtectHome=tmpfs')
  const lines = unitFile(host, role, node, program).split('\n')
  const missing = example.match(/^(?:Protect|Private|Restrict|NoNew|Lock|SystemCall).*/gm)!.filter(each => !lines.includes(each))
  t.same(missing, [], `the ${role} has the protections of the example`)
}

t.same(
  unitFile(host, 'agent', node, program).match(/(?<=^BindReadOnlyPaths=).*/gm),
  ['"/home/a b/.nvm/bin"', '"/home/a b/.nvm/lib/node_modules"'],
  'of a home directory, a unit sees only Node and the packages',
)
for (const path of ['/a\nUser=root', '/a%h', '/a$HOME', '/a"b', '/a:b'])
  t.throws(() => unitFile(new Host(path), 'agent', node, program), /cannot name/, `${JSON.stringify(path)} is refused`)
