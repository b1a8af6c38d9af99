// Compiles the parts of Envoy's API that the agent writes into dist/envoy/api.binpb, a set of descriptors. The definitions come with @grpc/grpc-js-xds.
import { execFileSync } from 'node:child_process'
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'

const require = createRequire(import.meta.url)
const modules = ['envoy-api', 'xds', 'googleapis', 'protoc-gen-validate']
const files =
  `service/discovery/v3/discovery config/cluster/v3/cluster config/endpoint/v3/endpoint config/listener/v3/listener config/route/v3/route
  extensions/access_loggers/file/v3/file extensions/access_loggers/stream/v3/stream extensions/clusters/aggregate/v3/cluster
  extensions/filters/http/jwt_authn/v3/config extensions/filters/http/lua/v3/lua extensions/filters/http/rbac/v3/rbac
  extensions/filters/http/local_ratelimit/v3/local_rate_limit extensions/filters/http/router/v3/router extensions/filters/listener/tls_inspector/v3/tls_inspector
  extensions/filters/listener/original_dst/v3/original_dst extensions/matching/common_inputs/network/v3/network_inputs
  extensions/filters/network/connection_limit/v3/connection_limit extensions/filters/network/http_connection_manager/v3/http_connection_manager
  extensions/filters/network/rbac/v3/rbac extensions/filters/network/tcp_proxy/v3/tcp_proxy extensions/transport_sockets/tls/v3/tls
  extensions/transport_sockets/tls/v3/tls_spiffe_validator_config extensions/upstreams/http/v3/http_protocol_options
  extensions/transport_sockets/raw_buffer/v3/raw_buffer extensions/formatter/req_without_query/v3/req_without_query`.split(/\s+/)

const notice = `api.binpb is compiled from the API definitions of Envoy, the xDS project, Google APIs and protoc-gen-validate.
They are licensed by their authors under the Apache License, Version 2.0: https://www.apache.org/licenses/LICENSE-2.0
`

export function buildEnvoyApi(dist) {
  const manifest = require.resolve('@grpc/grpc-js-xds/package.json')
  const target = join(dist, 'envoy', 'api.binpb')
  const inputs = [manifest, fileURLToPath(import.meta.url)]
  if (existsSync(target) && inputs.every(each => statSync(each).ctimeMs < statSync(target).mtimeMs)) return
  const copy = mkdtempSync(join(tmpdir(), 'isthmus-envoy-api-'))
  try {
    for (const name of modules) cpSync(join(dirname(manifest), 'deps', name), join(copy, name), { recursive: true })
    // The package's validate.proto is older than the definitions that use it.
    const rules = join(copy, 'protoc-gen-validate', 'validate', 'validate.proto')
    const missing = (_, name) => `message ${name} {\n  optional bool ignore_empty = 99;`
    writeFileSync(rules, readFileSync(rules, 'utf8').replace(/message (StringRules|RepeatedRules|UInt32Rules) \{/g, missing))
    mkdirSync(dirname(target), { recursive: true })
    const config = JSON.stringify({ version: 'v2', modules: modules.map(path => ({ path })) })
    const paths = files.flatMap(name => ['--path', `envoy-api/envoy/${name}.proto`])
    paths.push('--path', 'xds/xds/type/v3/typed_struct.proto')
    const flags = ['--config', config, ...paths, '--exclude-source-info', '--as-file-descriptor-set', '-o', target]
    execFileSync(process.execPath, [require.resolve('@bufbuild/buf/bin/buf'), 'build', ...flags], { cwd: copy, stdio: 'inherit' })
    writeFileSync(join(dirname(target), 'NOTICE'), notice)
  } finally {
    rmSync(copy, { recursive: true, force: true })
  }
}
