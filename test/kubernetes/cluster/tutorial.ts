// Runs the blocks of docs/first-kubernetes.md. Globex's host is the node itself.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { image, provideLoadBalancer, provideVolume, sh, wait, workDir } from './node.ts'

t.test('the tutorial leads from helm install to calls in both directions', { bail: true }, async t => {
  const page = readFileSync('docs/first-kubernetes.md', 'utf8')
    .replace('busybox:1.37', image)
    .replace(/^node .* &$/m, '$& echo $! >app.pid')
    // The kubelet's firewall drops packets from the node's address to loopback.
    .replace(/^isthmus share .*/m, '$& --source-address 127.0.0.6')
    // The node has no systemd.
    .replace(/^isthmus up .*/m, '$& --foreground &\nuntil grep -q ^Next ../log/globex.log; do kill -0 $!; sleep 1; done')
  for (const [, text, name] of page.matchAll(/```yaml\n(# (\S+)\n[^`]+)```/g)) {
    // Unlike busybox, the test image has the sidecar's user.
    writeFileSync(join(workDir, name!), text!.replace(/^( +)image: .*$/m, '$&\n$1securityContext: { runAsUser: 0 }'))
  }
  const [install, deploy, connect, hostCall, podCall, offboard] = Array.from(page.matchAll(/```sh\n([^`]+)\n```/g), match => match[1]!)
  await sh('ln -s "$CHECKOUT/deploy" deploy; ln -s "$CHECKOUT/dist/bin/isthmus.js" isthmus')
  await provideVolume('single')
  await Promise.all([sh(install!), provideLoadBalancer()])
  await sh(deploy!)
  await sh(`{\n${connect}\n} &>>../log/globex.log`)
  t.equal(await wait("the host's call", () => sh(hostCall!)), 'web of east', 'the host calls the pod')
  t.equal(await wait("the pod's call", () => sh(podCall!)), 'api of globex', 'the pod calls the host')
  await sh(offboard!)
  await t.rejects(sh(hostCall!), 'no call passes after the offboarding')
  await sh('isthmus down --purge --yes; kill $(cat app.pid)')
  const caches = await sh('kubectl exec -n isthmus isthmus-0 -- ls /opt/isthmus/dist/bin/program/cache')
  t.match(caches, /agent-v[^]*connect-v[^]*pod-proxy-v/)
  // The tutorial's commands in the pod write caches of their own.
  const written = await sh('kubectl exec -n isthmus isthmus-0 -- ls -R /tmp')
  t.notMatch(written, /^(?:agent|members)-v/m, "the server has accepted the image's code cache")
})
