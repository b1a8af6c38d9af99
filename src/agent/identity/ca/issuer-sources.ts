/** Creates the `IssuerSource` that a CA configuration selects. Only the agent's own configuration may name files with secrets. */
import { createPrivateKey } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import { messageOf } from '../../../lib/errors.ts'
import { providerError, type CaConfiguration } from './configuration.ts'
import type { IssuerSource } from './issuer.ts'
import { vaultSource } from './vault-source.ts'

/** Returns undefined for the built-in CA. Throws if the settings are incomplete, but does not read from the source yet. */
export function issuerSource(
  { configuration, credentials }: { configuration: CaConfiguration; credentials: Record<string, unknown> },
  origin: 'agent' | 'api',
): IssuerSource | undefined {
  const { provider, config } = configuration
  if (provider === 'vault') return vaultSource({ ...config, ...credentials }, origin)
  return provider === 'files' && origin === 'agent' ? fileSource(config) : undefined
}

/** Rereads the files at each poll: Kubernetes replaces them through a symbolic link, which file events miss. */
function fileSource(config: Record<string, unknown>): IssuerSource {
  const paths = [config['AnchorFile'], config['CertFile'], config['KeyFile']]
  if (!paths.every((path): path is string => typeof path === 'string' && path !== ''))
    throw providerError('the provider files needs anchor_file, cert_file and key_file')
  return {
    isPolled: true,
    async fetch() {
      const [anchors, chain, keyPem] = await Promise.all(paths.map(path => readFile(path, 'utf8'))).catch((error: unknown) => {
        throw providerError(`${messageOf(error)}; check the paths in connect.ca_config`)
      })
      try {
        return { anchors: anchors!, chain: chain!, key: createPrivateKey(keyPem!) }
      } catch {
        throw providerError(`${paths[2]} has no unencrypted private key in PEM`)
      }
    },
  }
}
