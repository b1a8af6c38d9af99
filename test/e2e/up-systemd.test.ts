// `isthmus up`, an upgrade and `down --purge` under the real system manager, on a hardened machine.
import t from 'tap'
import { needsProgram } from '../support/needs.ts'
import { bootMachine, needsSystemd } from '../support/systemd-machine.ts'
import { until } from '../support/until.ts'

t.setTimeout(400_000)

await t.test('isthmus up under systemd', { skip: needsSystemd() || needsProgram('nft') }, async t => {
  const machine = await bootMachine()
  t.teardown(() => machine.stop())
  const { run } = machine
  const units = 'isthmus-agent isthmus-gateway isthmus-sidecars isthmus-dns'
  const pids = async () => (await run(`systemctl show --value -p MainPID ${units}`)).match(/\d+/g)!
  const portIsOpen = (port: number) => until(`port ${port} is open`, () => run(`node -e 'net.connect(${port}, process.exit)' && echo open`))

  await run(`echo 'USERGROUPS_ENAB no' >>/etc/login.defs; groupadd -r isthmus-gateway; echo 'apps: []' >/etc/access.yaml
    node -e 'net.createServer(socket => socket.destroy()).listen(8501)' >/dev/null 2>&1 &`)
  await portIsOpen(8501)
  const flags = '--name vendor --data-dir /var/new/data --public 192.0.2.1:443 --listen 8443 --apply /etc/access.yaml'
  await run('umask 077; mkdir /etc/closed; mv /etc/access.yaml /etc/closed; ln -s closed/access.yaml /etc')
  const advice = /chmod .*/.exec(await run(`isthmus up ${flags} 2>&1 || true`))?.[0]
  t.equal(advice, 'chmod o+rX /etc/closed', 'a file that the agent could not follow is refused')
  await run(advice!)
  t.match(await run(`umask 077; export ISTHMUS_HTTPS_PROXY=http://127.0.0.1:3128; isthmus up ${flags}`), 'vendor is up')
  t.match(await run(`cat /proc/${(await pids())[1]}/environ`), 'ISTHMUS_HTTPS_PROXY=', 'the units have the variables of the proxy')
  t.match(await run('isthmus invite acme'), /to 192\.0\.2\.1:443\n.* end in \.[\w-]+\.consul\n/, 'an invitation names what to allow')
  await portIsOpen(8443)
  await run(`echo 'imports: [{ service: db@acme, listen: 700 }]' >/etc/access.yaml`)
  await portIsOpen(700)

  await t.test('--notify', async t => {
    await run(`node -e 'http.createServer((_, response) => response.end()).listen(9000, "127.0.0.1")' >/dev/null 2>&1 &`)
    await portIsOpen(9000)
    t.match(await run('isthmus up --notify http://127.0.0.1:9000/secret --notify-test'), 'has accepted a test message')
    t.match(await run('stat -c "%U %a" /var/new/data/agent/notify-url'), 'isthmus-agent 600', "only the agent's user can read the URL")
  })

  await t.test('--dns', async t => {
    await run('chown nobody /var/test/node/1')
    t.match(await run('isthmus up --dns 2>&1 || true'), 'another user can change /var/test/node/', "root starts no other user's program")
    await run('chown root /var/test/node/1; isthmus up --dns')
    await run('isthmus import web@acme --for host --host web.acme.example')
    t.match(await run('getent hosts web.acme.example'), /255\.255\.255\.255/, 'a name that is not shared leads nowhere')
    t.match(await run('systemctl stop isthmus-dns; isthmus status'), 'routes for the virtual addresses are closed', 'a stop is reported')
    await run('isthmus up')
  })

  await t.test('an upgrade', async t => {
    const before = await pids()
    await run('echo // >>/var/test/isthmus/dist/bin/program/agent.cjs; systemctl disable isthmus-gateway')
    t.match(await run('isthmus status'), /differs from the one that this host runs.*isthmus-gateway is not enabled/s)
    await run(`umask 077; echo 'log_level = "warn"' >/var/new/data/agent.d/own.hcl`)
    await run(`umask 027; cd /var/new/data/agent.d; echo {} >group.json; echo {} >/var/new/secret.json; ln -s /var/new/secret.json .`)
    t.match(await run('isthmus up 2>&1 || isthmus members'), /cannot read .*secret.json.*alive/s, 'an unreadable link stops no agent')
    await run('rm /var/new/data/agent.d/secret.json; isthmus up')
    const areNew = async () => (await pids()).every(pid => pid !== '0' && !before.includes(pid))
    await t.resolves(until('all processes are new', areNew), 'all processes are new')
    t.notMatch(await run('isthmus status'), /differs|would not start|do not work/, 'and both warnings are gone')
  })

  await run('cd /var/test/node; mv 1 2; ln -sfn 2 current')
  await t.resolves(run('systemctl restart isthmus-agent'), 'a unit starts after an update of Node')

  t.match(await run('isthmus down; isthmus status 2>&1 || true'), 'isthmus-agent is stopped')
  await run('isthmus down --purge --yes')
  t.notMatch(
    await run(
      'cat /etc/passwd /etc/group /etc/hosts; nft list ruleset; ip route show table all; ls -R /etc/systemd/system /var/cache /var/new; ls -A ~',
    ),
    /isthmus[-_]|\.isthmus|new\/data|240\./,
    'nothing is left',
  )
})
