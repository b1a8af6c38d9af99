/** A cgroup that limits the memory of programs and their children, as a container runtime does. Needs root. */
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

const isV2 = existsSync('/sys/fs/cgroup/cgroup.controllers')

export class MemoryLimit {
  readonly #folder: string

  constructor(name: string, mebibytes: number) {
    const parent = isV2 ? '' : join('memory', /memory:(.*)/.exec(readFileSync('/proc/self/cgroup', 'utf8'))![1]!)
    this.#folder = join('/sys/fs/cgroup', parent, name)
    mkdirSync(this.#folder)
    writeFileSync(join(this.#folder, isV2 ? 'memory.max' : 'memory.limit_in_bytes'), String(mebibytes * 2 ** 20))
  }

  /** The words that precede a command. Node sizes its heap at the start, so the limit must apply by then. */
  get prefix(): string[] {
    return ['sh', '-c', 'echo 0 > "$0/cgroup.procs" && exec "$@"', this.#folder]
  }

  get killedProcesses(): number {
    return Number(/^oom_kill (\d+)/m.exec(readFileSync(join(this.#folder, isV2 ? 'memory.events' : 'memory.oom_control'), 'utf8'))![1])
  }

  /** Call this after the programs have exited. */
  remove(): void {
    rmdirSync(this.#folder)
  }
}
