// The options of esbuild that the program and the entries for apps share.
import { readFile } from 'node:fs/promises'
import { resolve } from 'node:path'

/** The packages that the program loads from node_modules, besides native modules. */
export const externalPackages = ['http-proxy', 'eventemitter3', 'follow-redirects', 'requires-port', 'koffi']

/** The directories of the packages that have contributed to a bundle of this process. */
export const bundledPackages = new Set()

export const recordPackages = {
  name: 'record-packages',
  setup(build) {
    build.initialOptions.metafile = true
    build.onEnd(({ metafile }) => {
      for (const input of Object.values(metafile?.outputs ?? {}).flatMap(output => Object.keys(output.inputs))) {
        const directory = /^.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(input)?.[0]
        if (directory) bundledPackages.add(resolve(directory))
      }
    })
  },
}

/**
 * Sources load a package at its first use with `require`, which esbuild follows only if the file does not declare it. Without the declaration, the
 * package is bundled, and still runs at its first use.
 */
const bundleRequired = {
  name: 'bundle-required',
  setup(build) {
    build.onLoad({ filter: /[\\/]dist[\\/]src[\\/].*(?:[\\/]der|-on-demand)\.js$/ }, async ({ path }) => ({
      contents: (await readFile(path, 'utf8')).replace('const require = createRequire(import.meta.url);', ''),
    }))
  },
}

export const bundling = {
  bundle: true,
  platform: 'node',
  target: 'node26',
  plugins: [bundleRequired, recordPackages],
  // Keep names and lines for stack traces.
  minifySyntax: true,
  minifyWhitespace: true,
  lineLimit: 160,
  sourcemap: 'linked',
  sourcesContent: false,
  legalComments: 'linked',
  logLevel: 'warning',
}
