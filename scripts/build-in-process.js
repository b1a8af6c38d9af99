// Bundles `isthmus/register` and `isthmus/mesh` into dist/bin/in-process. They run inside the apps of others: as a bundle they share no module with the
// app, so its instrumentation and its versions of pino or prom-client do not meet ours.
import { writeFileSync } from 'node:fs'
import http from 'node:http'
import { join } from 'node:path'
import { build } from 'esbuild'
import { bundling } from './bundling.js'

/** `--require` cannot wait for the plan. */
const refusal =
  "throw new Error('isthmus/register cannot be required: run node with --import isthmus/register, which works for CommonJS apps, too')\n"

/** An import of node:http reads all of its getters, and that of `WebSocket` loads undici and node:http2. This module takes only the plain members. */
const httpWithoutGetters = {
  name: 'http-without-getters',
  setup(build) {
    const names = Object.keys(http).filter(name => 'value' in Object.getOwnPropertyDescriptor(http, name))
    const contents = `const http = require('node:http')\nexport default http\nexport const { ${names.join(', ')} } = http`
    build.onResolve({ filter: /^node:http$/ }, ({ kind }) =>
      kind === 'import-statement' ? { path: 'http', namespace: 'plain' } : undefined,
    )
    build.onLoad({ filter: /^http$/, namespace: 'plain' }, () => ({ contents }))
  },
}

export async function buildInProcess(dist) {
  const outdir = join(dist, 'bin', 'in-process')
  await build({
    ...bundling,
    entryPoints: ['register.js', 'mesh.js'].map(name => join(dist, 'src', 'in-process', name)),
    outdir,
    plugins: [...bundling.plugins, httpWithoutGetters],
    inject: [join(dist, 'src', 'in-process', 'real-time.js')],
    splitting: true,
    chunkNames: 'chunks/[name]-[hash]',
    format: 'esm',
    banner: { js: "import { createRequire as requireOf } from 'node:module'\nconst require = requireOf(import.meta.url)" },
  })
  // The programs of `isthmus run` may have an older Node than isthmus.
  await build({
    ...bundling,
    entryPoints: [join(dist, 'src', 'in-process', 'child-hook.js')],
    outfile: join(outdir, 'child-hook.cjs'),
    inject: [join(dist, 'src', 'in-process', 'real-time.js')],
    format: 'cjs',
    target: 'node16',
  })
  writeFileSync(join(outdir, 'required.cjs'), refusal)
  writeFileSync(join(outdir, 'package.json'), '{ "type": "module" }\n')
}
