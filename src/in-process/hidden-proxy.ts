/**
 * Hides the `https_proxy` that `isthmus run` sets from a Node program, but not from the program's children. The program does not need it,
 * because the patches in node-hooks.ts already route its calls to the mesh. If clients such as axios saw the variable, they would leave TLS
 * to the proxy, and ignore their own CA or client certificate.
 */
import childProcess from 'node:child_process'
import { wrap } from './node-hooks.ts'

/** This variable holds the value of `https_proxy` if `isthmus run` added it, and the program would otherwise have had none. */
export const addedProxyVariable = 'ISTHMUS_MESH_HTTPS_PROXY'
const variables = ['https_proxy', 'HTTPS_PROXY']

export function hideAddedProxy(): void {
  const url = process.env[addedProxyVariable]
  if (!url) return
  for (const name of variables) if (process.env[name] === url) delete process.env[name]
  const withProxy = (env: NodeJS.ProcessEnv) =>
    env[addedProxyVariable] === url && !variables.some(name => name in env) ? { ...env, https_proxy: url, HTTPS_PROXY: url } : env
  wrap(childProcess.ChildProcess.prototype, 'spawn', (spawn, self, args) => {
    const pairs = (args[0] as { envPairs?: string[] } | undefined)?.envPairs
    if (pairs?.includes(`${addedProxyVariable}=${url}`) && !pairs.some(pair => /^https_proxy=/i.test(pair)))
      pairs.push(...variables.map(name => `${name}=${url}`))
    return spawn.apply(self, args)
  })
  for (const name of ['spawnSync', 'execSync', 'execFileSync']) {
    wrap(childProcess, name, (original, self, args) => {
      const at = args.findIndex(each => typeof each === 'object' && each !== null && !Array.isArray(each))
      const options = args[at] as { env?: NodeJS.ProcessEnv } | undefined
      const others = args.filter((each, i) => i === 0 || Array.isArray(each))
      return original.apply(self, [...others, { ...options, env: withProxy(options?.env ?? process.env) }])
    })
  }
}
