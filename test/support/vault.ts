/** A real Vault in dev mode on loopback: `VAULT_BIN`, the PATH, or the one that .ci/run installs. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { Test } from 'tap'
import { dist, which } from '../../bench/machine/programs.ts'
import { freePorts } from './free-ports.ts'
import { call, start, until } from './processes.ts'
import { temporaryDirectory } from './temporary-directory.ts'

const installed = join(dist, '..', '.build', 'vault', 'bin', 'vault')
export const vaultBin = process.env['VAULT_BIN'] || which('vault') || (existsSync(installed) ? installed : undefined)

export async function startVault(t: Test) {
  const [port] = (await freePorts(1)) as [number]
  const HOME = temporaryDirectory('vault')
  const running = start(vaultBin!, ['server', '-dev', '-dev-root-token-id=root', `-dev-listen-address=127.0.0.1:${port}`], { HOME })
  t.teardown(() => running.stop('SIGKILL'))
  const key = await until('Vault is unsealed', async () => /Unseal Key: (\S+)/.exec(running.log())?.[1], 120_000)
  const write = async (path: string, body: object = {}) => {
    const { status, text, json } = await call(port, `/v1/${path}`, { method: 'POST', body, headers: { 'x-vault-token': 'root' } })
    if (status >= 300) throw new Error(`${path}: ${status} ${text}`)
    return json as { data: Record<string, string>; auth: { client_token: string } }
  }
  const mount = (path: string) => write(`sys/mounts/${path}`, { type: 'pki', config: { max_lease_ttl: '87600h' } })
  await mount('corp')
  await write('corp/root/generate/internal', { common_name: 'corp', key_type: 'ec', ttl: '87600h' })
  return {
    address: `http://127.0.0.1:${port}`,
    write,
    seal: () => write('sys/seal'),
    unseal: () => write('sys/unseal', { key }),
    /** Mounts an intermediate of the company's root, and returns its certificate. */
    async addAnchor(path: string) {
      await mount(path)
      const { csr } = (await write(`${path}/intermediate/generate/internal`, { common_name: path, key_type: 'ec' })).data
      const signed = await write('corp/root/sign-intermediate', { csr, ttl: '43800h', format: 'pem_bundle' })
      await write(`${path}/intermediate/set-signed`, { certificate: signed.data['certificate'] })
      return `${/-----BEGIN[^]+?END CERTIFICATE-----/.exec(signed.data['certificate']!)![0]}\n`
    },
  }
}
