/** The demo: runs and prints the four steps of cluster peering, then denies a call between the clusters and allows it again. */
import type { Agent } from '../../../index.ts'
import { ask, askByName, eastOfWest, peeringSteps, until, westOfEast, type DevClusters } from './clusters.ts'

const apiHost = `api.virtual.${westOfEast}.consul`
const apiUrl = `http://${apiHost}/`

export async function walkThrough(clusters: DevClusters, say: (line: string) => void, isthmus: string): Promise<void> {
  const { webPort } = clusters
  const call = async (expected: number) => {
    await until(`web to get ${expected}`, async () => (await ask(webPort, '/hello')).status === expected)
    const answer = await ask(webPort, '/hello')
    say(`   $ curl http://127.0.0.1:${webPort}/hello\n   ${answer.text}\n`)
  }

  say('1. Create a peering token, in west')
  say(`   $ ${isthmus} peering generate-token --name ${eastOfWest} --http-addr ${address(clusters.west.agent.address.url)}`)
  const token = await peeringSteps.createToken(clusters)
  say(`   ${token.slice(0, 48)}… (${token.length} characters, to be used once)\n`)

  say('2. Establish the peering, in east')
  say(`   $ ${isthmus} peering establish --name ${westOfEast} --peering-token … --http-addr ${address(clusters.east.agent.address.url)}`)
  await peeringSteps.establish(clusters, token)
  say('   ACTIVE on both sides: one stream over mTLS, each side keeps its own CA\n')

  say('3. Export api from west to east (config entry exported-services)')
  await peeringSteps.exportApi(clusters)
  say('   east can now find api, but no intention allows the call yet:')
  await call(403)

  say('4. Authorize web of east to call api (config entry service-intentions)')
  await peeringSteps.authorize(clusters, 'allow')
  say('   web -> sidecar -> mTLS -> gateway of west -> sidecar -> api:')
  await call(200)

  say('Call it by name, from any program: no root, no file, no port')
  say(`   $ ${byName(clusters, isthmus)}\n   ${await askByName(clusters, apiUrl)}\n`)

  say('Deny it: the next request on the open connections is refused')
  await peeringSteps.authorize(clusters, 'deny')
  await call(403)

  say('Allow it again')
  await peeringSteps.authorize(clusters, 'allow')
  await call(200)
}

/** Runs all four steps without output. */
export async function peerQuietly(clusters: DevClusters): Promise<void> {
  await peeringSteps.establish(clusters, await peeringSteps.createToken(clusters))
  await peeringSteps.exportApi(clusters)
  await peeringSteps.authorize(clusters, 'allow')
  await until('api to answer web', async () => (await ask(clusters.webPort)).status === 200)
}

/** Returns the text with commands for the user to try. */
export function whatToTry(clusters: DevClusters, isthmus: string): string {
  const { east, west, webPort, upstreamPort, adminPorts } = clusters
  const intention = `{"Kind":"service-intentions","Name":"api","Sources":[{"Name":"web","Peer":"${eastOfWest}","Action":"deny"}]}`
  const [eastApi, westApi] = [address(east.agent.address.url), address(west.agent.address.url)]
  // This check replaces the one of the built-in app.
  const check = '{"tcp": "localhost:3000", "interval": "2s", "status": "passing"}'
  const own = `{"service": {"name": "api", "port": 3000, "check": ${check}, "connect": {"sidecar_service": {}}}}`
  const dig = `dig +short @127.0.0.1 -p ${east.agent.dnsPort ?? 0} ${apiHost}`
  const hasUsualPorts = /:850[01]$/.test(eastApi) && /:950[01]$/.test(westApi)
  const note = hasUsualPorts ? '' : 'Another program has the ports that the manual names, so use the addresses below.\n\n'
  return `${note}Web UI of east: ${uiText(east.agent)}
Web UI of west: ${uiText(west.agent)}

Try it. Have web of east call api of west:
  curl http://127.0.0.1:${webPort}/
Make the same call from the sidecar's own port, or by name:
  curl -i http://127.0.0.1:${upstreamPort}/
  ${byName(clusters, isthmus)}
Look api up in DNS, and call the answer through the mesh:
  ${dig}
  ${byName(clusters, isthmus, `"http://$(${dig})/"`)}
Find its instances in the catalog of east:
  curl ${credentials(east.agent)}"${east.agent.address.url}/v1/health/service/api?peer=${westOfEast}"
Measure throughput and latency:
  ${isthmus} load api@${westOfEast} --duration 3s --http-addr ${eastApi}
See the peering, and what east knows about the call:
  ${isthmus} peering list --http-addr ${eastApi}
  ${isthmus} why web api@${westOfEast} --http-addr ${eastApi}
Deny the call, so that web gets 403:
  echo '${intention}' | ${isthmus} config write - --http-addr ${westApi}

Your own app in place of api, here one that listens on port 3000:
  echo '${own}' | ${isthmus} services register - --http-addr ${westApi}
Your own app in place of web: have it call http://127.0.0.1:${upstreamPort}/

Metrics, readiness and plan of the proxies (/metrics, /ready, /plan):
  sidecar of web http://127.0.0.1:${adminPorts.web}   sidecar of api http://127.0.0.1:${adminPorts.api}   gateway http://127.0.0.1:${adminPorts.gateway}
East: ${east.agent.address.url}   West: ${west.agent.address.url}   Ctrl-C ends both and leaves nothing behind.`
}

function byName({ east }: DevClusters, isthmus: string, url = apiUrl): string {
  return `${isthmus} run --as web --http-addr ${address(east.agent.address.url)} -- curl ${url}`
}

function uiText({ address: { url, tokenFile } }: Agent): string {
  return `${url}/ui/${tokenFile ? `   sign in with the token in ${tokenFile}` : ''}`
}

function address(url: string): string {
  return url.replace('http://', '')
}

/** The flags of curl for an agent with `--secure`. */
function credentials({ address: { tls, tokenFile } }: Agent): string {
  return tls?.caFile && tokenFile ? `--cacert ${tls.caFile} -H "X-Consul-Token: $(cat ${tokenFile})" ` : ''
}
