/**
 * Takes over listening sockets from the parent process: descriptors 3 and up, passed with LISTEN_FDS, LISTEN_FDNAMES and LISTEN_PID by
 * systemd or by an isthmus that this process replaces. Each is claimed once, by name. Those that are not claimed when the proxy is
 * ready are closed, because connections to them would never be accepted.
 */
import { closeSync } from 'node:fs'
import type { PortState, SocketSource } from './listening-sockets.ts'

type Environment = Record<string, string | undefined>

const firstDescriptor = 3
/** Most sockets that are taken over. */
const maxDescriptors = 9999
/** Linux refuses a variable above 128 KiB, so a longer list of names continues in numbered variables. */
const maxVariableLength = 128_000
const namesVariable = (part: number) => (part === 0 ? 'LISTEN_FDNAMES' : `LISTEN_FDNAMES_${part}`)

/** The environment variables that pass on sockets with these names. They must become descriptors 3 and up in this order. */
export function environmentFor(names: readonly string[]): Record<string, string> {
  const text = names.map(encodeName).join(':')
  const variables: Record<string, string> = { LISTEN_FDS: String(names.length) }
  for (let part = 0; part * maxVariableLength <= text.length; part += 1)
    variables[namesVariable(part)] = text.slice(part * maxVariableLength, (part + 1) * maxVariableLength)
  return variables
}

/**
 * Returns the passed descriptors by name and removes their variables from the environment, so that child processes do not see them. In a
 * hot restart, the old process cannot know the new pid beforehand, and sets no LISTEN_PID. Without LISTEN_PID, the variables are therefore
 * accepted, but only if the parent has an IPC channel to this process.
 */
export function takeInherited(env: Environment, pid: number, hasParent: boolean): Map<string, number> {
  const { LISTEN_FDS: count = '', LISTEN_PID: meant } = env
  for (const name of ['LISTEN_FDS', 'LISTEN_PID']) delete env[name]
  let names = ''
  for (let part = 0; env[namesVariable(part)] !== undefined; part += 1) {
    names += env[namesVariable(part)]
    delete env[namesVariable(part)]
  }
  const found = new Map<string, number>()
  if (!/^\d{1,4}$/.test(count) || (meant === undefined ? !hasParent : meant !== String(pid))) return found
  const list = names.split(':')
  for (let i = 0; i < Math.min(Number(count), maxDescriptors); i += 1) {
    const name = decodeName(list[i] ?? '')
    if (found.has(name)) close(firstDescriptor + i)
    else found.set(name, firstDescriptor + i)
  }
  return found
}

export class InheritedSockets implements SocketSource {
  readonly shared = false
  readonly succeeds: boolean
  readonly #descriptors: Map<string, number>

  constructor(descriptors: Map<string, number>, succeeds: boolean) {
    this.#descriptors = descriptors
    this.succeeds = succeeds
  }

  claim(name: string): Promise<{ fd: number } | undefined> {
    const fd = this.#descriptors.get(name)
    this.#descriptors.delete(name)
    return Promise.resolve(fd === undefined ? undefined : { fd })
  }

  stateOf(name: string, probe: () => Promise<PortState>): Promise<PortState> {
    return this.#descriptors.has(name) ? Promise.resolve('inherited') : probe()
  }

  settled(): void {
    for (const fd of this.#descriptors.values()) close(fd)
    this.#descriptors.clear()
  }
}

function close(fd: number): void {
  try {
    closeSync(fd)
  } catch {
    // The descriptor was not open.
  }
}

/** Escapes what systemd does not allow in names: colons and anything but printable ASCII. */
function encodeName(name: string): string {
  return name.replace(/[^ -9;-~]|%/gu, each => encodeURIComponent(each))
}

function decodeName(text: string): string {
  try {
    return decodeURIComponent(text)
  } catch {
    return text
  }
}
