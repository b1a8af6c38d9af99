// Which requests an imported port takes for those of a foreign web page.
import t from 'tap'
import { foreignOrigin } from '../../../src/mesh/match/web-access.ts'

const access = { origins: ['https://app.example'], hosts: ['api.vendor.example'] }
const browser = { 'user-agent': 'Mozilla/5.0' }
const link = { 'sec-fetch-site': 'cross-site', 'sec-fetch-mode': 'navigate', 'sec-fetch-dest': 'document' }

function verdict({ method = 'GET', ...headers }: Record<string, string>, given = access) {
  return foreignOrigin({ method, get: name => ({ host: 'localhost:9000', ...headers })[name] }, given)
}

t.test('programs, links and own pages pass', async t => {
  const cases = {
    'curl under any name': { host: 'other.example', method: 'POST' },
    "Node's fetch": { host: 'other.example', 'sec-fetch-mode': 'cors', 'accept-language': '*', 'accept-encoding': 'gzip' },
    PowerShell: { host: 'other.example', 'user-agent': 'Mozilla/5.0 (Linux) PowerShell/7.4' },
    'a link': link,
    'a development server': { method: 'POST', origin: 'http://127.0.0.1:5173', 'sec-fetch-site': 'cross-site' },
    'its image': { referer: 'http://[::1]:5173/a', 'sec-fetch-site': 'cross-site' },
    'an own form without a referrer': { method: 'POST', origin: 'null', 'sec-fetch-site': 'same-origin' },
    'a name of --host': { ...browser, method: 'POST', host: 'api.vendor.example:9000', origin: 'http://api.vendor.example:9000' },
    'an allowed origin': { method: 'POST', origin: 'https://app.example' },
    'its name, behind a reverse proxy': { ...browser, host: 'app.example' },
  }
  for (const [name, request] of Object.entries(cases)) t.equal(verdict(request), undefined, name)
})

t.test('a foreign page is refused, and passes once its origin is allowed', async t => {
  const cases = {
    'a form': { ...link, method: 'POST', origin: 'https://news.example' },
    'a WebSocket': { origin: 'https://news.example', upgrade: 'websocket' },
    'a frame': { ...link, 'sec-fetch-dest': 'iframe', referer: 'https://news.example/a' },
    'a sandboxed frame': { method: 'POST', origin: 'null' },
    'another scheme': { origin: 'http://app.example' },
    'a lookalike': { origin: 'http://127.0.0.1.news.example' },
    'a rebound name': { ...browser, host: 'localhost.news.example:9000' },
    'with a replaced User-Agent': { host: 'news.example', 'user-agent': 'curl', 'accept-language': '*', 'accept-encoding': 'gzip' },
    'the wildcard address': { ...browser, host: '0.0.0.0:9000' },
  }
  for (const [name, request] of Object.entries(cases)) {
    t.type(verdict(request), 'string', name)
    t.equal(verdict(request, { origins: [verdict(request) || '*'], hosts: [] }), undefined, `${name}, once allowed`)
  }
})
