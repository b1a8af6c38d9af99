// Writes the CycloneDX list of the npm package and the image, which install all production dependencies beside the bundles.
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { readJson, root } from './checkout.js'
import { sbomOf } from './sbom.js'

const { packages } = readJson(root, 'package-lock.json')
const installed = Object.keys(packages).filter(path => path !== '' && !packages[path].dev && existsSync(join(root, path)))
writeFileSync(join(root, 'dist/bin/sbom.cdx.json'), await sbomOf(installed))
