/**
 * Expands templates such as `{{ GetPrivateIP }}` in the addresses of a configuration. The syntax is that of go-sockaddr: a source of
 * addresses, then filters, each after a `|`. An unknown function is an error that names it.
 */
import { BlockList } from 'node:net'
import { MeshError } from '../../lib/errors.ts'
import { parseNetwork } from '../../lib/net/network.ts'
import { isObject } from '../../lib/shape.ts'
import type { HostAddress } from '../../lib/net/host-network.ts'

type Value = string | HostAddress[]
type Settings = Record<string, unknown>

const addressKey = /^(?:bind_?addr|client_?addr|advertise_?addr(?:_?wan)?(?:_?ipv[46])?|recursors|(?:retry|start)_?join|serf_?[lw]an)$/i

/** Returns a file's settings with all address templates expanded. */
export function withAddresses(settings: Settings, addresses: () => readonly HostAddress[]): Settings {
  const expand = (value: unknown, key: string): unknown => {
    if (typeof value === 'string') return withoutBrackets(expandAddressTemplate(value, key, addresses), key)
    // A template in a list may expand to several addresses. Empty strings are dropped, because generated files often use one for "none".
    if (Array.isArray(value)) {
      const all = value.flatMap(each => (isTemplate(each) ? String(expand(each, key)).split(/\s+/) : [expand(each, key)]))
      return all.filter(each => each !== '')
    }
    if (!isObject(value)) return value
    return withoutEmpty(Object.entries(value).map(([name, each]) => [name, expand(each, `${key}.${name}`)]))
  }
  return withoutEmpty(Object.entries(settings).map(([key, value]) => [key, isAddressKey(key) ? expand(value, key) : value]))
}

/**
 * Drops empty `advertise_*` and `addresses.*` values, so that their defaults apply. An empty `client_addr` stays: it turns HTTP and DNS
 * off.
 */
function withoutEmpty(entries: [string, unknown][]): Settings {
  return Object.fromEntries(entries.filter(([key, value]) => value !== '' || !(/^advertise/i.test(key) || isServer(key))))
}

/** Consul accepts `[::]` for `::`. Addresses that may have a port keep their brackets. */
function withoutBrackets(text: string, key: string): string {
  return /join|recursors/i.test(key) ? text : text.replace(/(?<!\S)\[([\da-f.]*:[\da-f:.]*)\](?!\S)/gi, '$1')
}

const isServer = (key: string) => /^(?:https?|dns|grpc(?:_?tls)?)$/i.test(key)

function isAddressKey(key: string): boolean {
  return addressKey.test(key) || key.toLowerCase() === 'addresses'
}

const isTemplate = (value: unknown) => typeof value === 'string' && value.includes('{{')

/** Replaces each template in the text. Errors name `key`. */
export function expandAddressTemplate(text: string, key: string, addresses: () => readonly HostAddress[]): string {
  if (!isTemplate(text)) return text.trim()
  const refuse = (why: string): never => {
    throw new MeshError(
      'invalid',
      `${key}: ${why} in ${JSON.stringify(text)}; write the address itself, or a template such as {{ GetPrivateIP }}`,
    )
  }
  const filled = text
    .replaceAll(/\{\{-?([^]*?)-?\}\}/g, (_, inner: string) => {
      const stages = inner.match(/(?:"(?:[^"\\]|\\.)*"|`[^`]*`|[^|"`])+/g) ?? []
      let value: Value | undefined
      for (const stage of stages) {
        const [name = '', ...args] = [...stage.matchAll(/"((?:[^"\\]|\\.)*)"|`([^`]*)`|(\S+)/g)].map(
          match => match[1] ?? match[2] ?? match[3]!,
        )
        value = value === undefined ? sourceOf(name, args, addresses(), refuse) : filtered(value, name, args, refuse)
      }
      return typeof value === 'string' ? value : refuse('a template that yields no string')
    })
    .trim()
  if (filled === '' && /^bind/i.test(key)) refuse('this host has no such address')
  return filled
}

type Refuse = (why: string) => never

function sourceOf(name: string, args: string[], all: readonly HostAddress[], refuse: Refuse): Value {
  const forwardable = all.filter(each => each.isForwardable)
  const privates = forwardable.filter(each => each.isPrivate)
  const publics = forwardable.filter(each => !each.isPrivate)
  const named = forwardable.filter(each => each.name === args[0])
  const sources: Record<string, () => Value> = {
    GetAllInterfaces: () => [...all],
    GetDefaultInterfaces: () => all.filter(each => each.isDefault),
    GetPrivateInterfaces: () => privates,
    GetPublicInterfaces: () => publics,
    GetPrivateIP: () =>
      texts(privates.filter(each => each.type === 'ipv4'))
        .slice(0, 1)
        .join(''),
    GetPrivateIPs: () => texts(privates).join(' '),
    GetPublicIP: () => texts(publics).slice(0, 1).join(''),
    GetPublicIPs: () => texts(publics).join(' '),
    GetInterfaceIP: () => texts(named).slice(0, 1).join(''),
    GetInterfaceIPs: () => texts(named).join(' '),
  }
  const source = Object.hasOwn(sources, name) ? sources[name] : undefined
  return source ? source() : refuse(`unknown template function ${name}`)
}

const texts = (addresses: readonly HostAddress[]) => addresses.map(each => each.address)

function filtered(value: Value, name: string, args: string[], refuse: Refuse): Value {
  if (typeof value === 'string') return refuse(`${name} after a text`)
  const [first = '', second = ''] = args
  if (name === 'include' || name === 'exclude') {
    const matches = matcher(first, second, refuse)
    return value.filter(each => matches(each) === (name === 'include'))
  }
  const filters: Record<string, () => Value> = {
    attr: () =>
      value
        .slice(0, 1)
        .map(each => attributeOf(each, first, refuse))
        .join(''),
    join: () => value.map(each => attributeOf(each, first, refuse)).join(second),
    limit: () => value.slice(0, Number(first)),
    offset: () => value.slice(Number(first)),
    sort: () => [...value].sort(comparison(first, refuse)),
    unique: () =>
      value.filter((each, i) => value.findIndex(other => attributeOf(other, first, refuse) === attributeOf(each, first, refuse)) === i),
  }
  const filter = Object.hasOwn(filters, name) ? filters[name] : undefined
  return filter ? filter() : refuse(`unknown template function ${name}`)
}

function attributeOf(each: HostAddress, attribute: string, refuse: Refuse): string {
  const name = attribute.toLowerCase()
  if (name === 'address' || name === 'host' || name === 'string') return each.address
  if (name === 'name' || name === 'type') return each[name]
  return name === 'size' ? String(each.size) : refuse(`unknown attribute ${attribute}`)
}

function matcher(attribute: string, wanted: string, refuse: Refuse): (each: HostAddress) => boolean {
  const name = attribute.toLowerCase()
  switch (name) {
    case 'name':
    case 'address': {
      const pattern = expression(wanted, refuse)
      return each => pattern.test(each[name])
    }
    case 'type':
      return each => wanted.toLowerCase() === 'ip' || each.type === wanted.toLowerCase()
    case 'size':
      return each => each.size === Number(wanted.replace('/', ''))
    case 'network': {
      const network = parseNetwork(wanted) ?? refuse(`${JSON.stringify(wanted)} is not a CIDR block`)
      const list = new BlockList()
      list.addSubnet(network.address, network.bits, network.family)
      return each => each.type === network.family && list.check(each.address, each.type)
    }
    case 'rfc':
      return each => (wanted === '1918' ? each.isPrivate && each.type === 'ipv4' : each.isPrivate || each.isLoopback || !each.isForwardable)
    case 'flag':
    case 'flags':
      return each =>
        wanted.split(/[|,\s]+/).every(flag => {
          if (flag === 'up' || flag === 'broadcast' || flag === 'multicast') return !each.isLoopback || flag === 'up'
          if (flag === 'loopback') return each.isLoopback
          return flag === 'forwardable' ? each.isForwardable : refuse(`unknown flag ${flag}`)
        })
    default:
      return refuse(`unknown attribute ${attribute}`)
  }
}

/** Compiles a pattern for interface names or addresses. It is safe to run: operators write it, and it is matched against short strings. */
function expression(text: string, refuse: Refuse): RegExp {
  try {
    return new RegExp(text)
  } catch {
    return refuse(`${JSON.stringify(text)} is not a valid regular expression`)
  }
}

function comparison(keys: string, refuse: Refuse): (a: HostAddress, b: HostAddress) => number {
  const orders = keys.split(',').map(key => {
    const name = key.trim().replace(/^[+-]/, '').toLowerCase()
    const sign = key.trim().startsWith('-') ? -1 : 1
    return (a: HostAddress, b: HostAddress) => {
      if (name === 'default') return sign * (Number(b.isDefault) - Number(a.isDefault))
      if (name === 'private') return sign * (Number(b.isPrivate) - Number(a.isPrivate))
      if (name === 'size') return sign * (b.size - a.size)
      return sign * attributeOf(a, name, refuse).localeCompare(attributeOf(b, name, refuse), 'en', { numeric: true })
    }
  })
  return (a, b) => orders.map(order => order(a, b)).find(result => result !== 0) ?? 0
}
