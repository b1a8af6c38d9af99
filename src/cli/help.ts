/** Says where to start, groups the list of commands by task, and adds examples to the help of common commands. */
import { Help, type Command } from 'commander'
import { connectionHeading } from './http-flags.ts'

const tasks = {
  'Share services with a partner:': 'up invite accept share import resolve apply status ui unshare unimport remove-app down',
  'Run a cluster and its services:': 'dev agent run sidecar gateway join-token services inject preflight',
  'Manage partners:': 'peering guest audit replace-keys',
  'Control traffic and access:': 'intention config connect acl login logout evict partition',
  'Observe and diagnose:': 'check debug top why tap load whatif catalog members monitor info',
  'Operate:': 'snapshot operator validate reload drain maint leave force-leave tls keygen',
  'Store and coordinate:': 'kv lock watch event',
}

const firstSteps = `Try two peered clusters on this machine:  isthmus dev
Load-test them, in a second terminal:     isthmus load api@west
Share a service with a real partner:      isthmus up --help
`

/** The arguments of each example, by command. A test checks that the examples parse. */
export const examples: Readonly<Record<string, readonly string[]>> = {
  up: ['--name vendor --public vendor.example:8443', '--name acme --accept acme.invite'],
  down: ['--purge'],
  invite: ['acme > acme.invite'],
  accept: ['acme.invite'],
  import: ['api@vendor --listen 8080', 'api@west --for web'],
  resolve: ['db@acme', 'db@acme --format json', '12003'],
  dev: ['--secure'],
  agent: ['--datacenter west --data-dir data --client 0.0.0.0', '--join @host.token --data-dir data'],
  run: ['--as web -- curl http://api.virtual.west.consul/', '--join api.enrol --as api --port 8080 --protocol http -- node app.js'],
  sidecar: ['--as db --port 5432', '--for api --workers 2'],
  gateway: ['--address 10.0.0.1:8443 --wan-address mesh.example.com:8443'],
  'join-token create': ['--service api > api.enrol', '--uses 10 --ttl 24h > host.token'],
  'services register': ['api.hcl'],
  'services export': ['--name api --consumer-peers east'],
  'services unexport': ['--name api --consumer-peers east'],
  'peering generate-token': ['--name east > west.peering'],
  'peering establish': ['--name west --peering-token @west.peering'],
  'peering limit': ['--name east --rate 500/s --connections 200 --bandwidth 100Mbit/s'],
  'guest create': [
    'acme --domain partners.example.com --caller billing=@billing.pem',
    'acme --ca @ca.pem --caller billing=spiffe://acme.example/billing',
  ],
  'guest update': ['acme --caller billing=@new.pem', 'acme --remove @old.pem'],
  share: [
    'api --app http://localhost:8080 --with acme',
    'api db --with web@east',
    'api --with web@east --path /v1 --method GET --rate 100/s --for 30d',
    'api --with web@east --for 30d',
  ],
  unshare: ['api --with acme', 'api --with web@east', '--peer east'],
  'remove-app': ['api'],
  audit: ['--format json'],
  'intention create': ['--allow web api'],
  'config write': ['service-defaults.hcl'],
  'config read': ['--kind service-intentions --name api'],
  'acl token create': ['--service-identity api > api.token'],
  check: ['--strict --format json'],
  top: ['api --once'],
  why: ['web@east api GET /v1/orders', 'web http://api.virtual.west.consul/'],
  tap: ['web api'],
  load: [
    'api@vendor',
    'http://api.virtual.west.consul/v1/orders --as web --rate 500 --duration 30s --warm-up 5s',
    'api@west/v1/orders -n 1000 -c 8 -T application/json -d @order.json',
    'orders@west/shop.Orders/Get --grpc -d @request.bin',
  ],
  whatif: ['intentions.hcl'],
  'catalog services': ['--tags'],
  'snapshot save': ['backup.snap'],
  'kv put': ['app/greeting hello'],
  completion: ['bash > ~/.local/share/bash-completion/completions/isthmus'],
}

export function arrangeHelp(program: Command): void {
  const order = Object.entries(tasks).flatMap(([task, names]) => names.split(' ').map(name => ({ task, name })))
  const rank = (command: Command) => order.findIndex(({ name }) => name === command.name()) >>> 0
  for (const command of (program.commands as Command[]).sort((a, b) => rank(a) - rank(b)))
    command.helpGroup(order[rank(command)]?.task ?? 'Other:')
  program.commandsGroup('Other:').helpCommand(true)
  program.addHelpText('before', firstSteps)
  ownFlagsFirst(program)
  for (const [words, lines] of Object.entries(examples)) {
    const command = words.split(' ').reduce<Command | undefined>((at, word) => at?.commands.find(each => each.name() === word), program)
    command?.addHelpText('after', `\nExamples:\n${lines.map(line => `  isthmus ${words} ${line}`).join('\n')}`)
  }
}

/** Commander prints the groups of flags in the order of their declaration, which would put the connection flags first. */
function ownFlagsFirst(command: Command): void {
  command.configureHelp({
    groupItems(all, visible, headingOf) {
      const groups = [...Help.prototype.groupItems(all, visible, headingOf)]
      return new Map(groups.sort(([a], [b]) => Number(a === connectionHeading) - Number(b === connectionHeading)))
    },
  })
  command.commands.forEach(ownFlagsFirst)
}
