/** HTTPS_PROXY and NO_PROXY. */
import t from 'tap'
import { readProxySettings } from '../../../src/lib/dial/proxy-settings.ts'
import { seeded } from '../../support/seeded.ts'

const serverOf = (url: string) => readProxySettings({ HTTPS_PROXY: url })?.server
const basic = (pair: string) => `Basic ${Buffer.from(pair).toString('base64')}`

void t.test('URLs', async t => {
  t.equal(readProxySettings({ HTTPS_PROXY: '', HTTP_PROXY: 'p' }), undefined)
  t.has(readProxySettings({ https_proxy: 'p:3128' }), { isRequired: false, server: { host: 'p', port: 3128, isTls: false } })
  t.has(readProxySettings({ HTTPS_PROXY: 'p', ISTHMUS_HTTPS_PROXY: 'q' }), { isRequired: true, server: { host: 'q', port: 80 } })
  t.has(serverOf('HTTPS://token@[::1]/'), { host: '::1', port: 443, isTls: true, authorization: basic('token:') })
  t.has(serverOf('http://corp\\me:1#a/b@€%zz@p:1'), { host: 'p', authorization: basic('corp\\me:1#a/b@€%zz') })
  for (const url of ['socks5://p:1', 'http://', 'p:99999', 'me:secret@']) t.equal(serverOf(url), undefined, url)
})

void t.test('NO_PROXY', async t => {
  const NO_PROXY = 'A.test, .b.test *.c.test,d.test:443,e.test:80,10.0.0.0/8,192.0.2.1,fd00::/8,[2001:db8::1]:443,2.7,,'
  const settings = readProxySettings({ HTTPS_PROXY: 'p', NO_PROXY })!
  for (const host of 'a.test x.A.test. x.b.test x.c.test d.test 10.9.9.9 192.0.2.1 fd00::2 2001:db8:0::1 localhost ::1'.split(' '))
    t.ok(settings.bypasses(host, 443), host)
  for (const host of 'xa.test b.test e.test 192.0.2.11 192.0.2.7 2001:db8::2'.split(' ')) t.notOk(settings.bypasses(host, 443), host)
  t.ok(readProxySettings({ HTTPS_PROXY: 'p', no_proxy: '*' })!.bypasses('a.test', 1))
})

void t.test('no text throws, and any encoded password survives', async t => {
  const random = seeded(1)
  const parts = '@ : :: / // % %40 # ? [ ] . * , \n é a 1 33 129 http 10.0.0.0 fe80::1'.split(' ')
  const text = () => Array.from({ length: random() * 8 }, () => parts[Math.floor(random() * parts.length)]).join('')
  const wrong = Array.from({ length: 5000 }, text).filter(password => {
    readProxySettings({ HTTPS_PROXY: text(), NO_PROXY: text() })?.bypasses(text(), 1)
    return serverOf(`http://me:${encodeURIComponent(password)}@p`)?.authorization !== basic(`me:${password}`)
  })
  t.same(wrong, [])
})
