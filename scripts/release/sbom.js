// Makes CycloneDX lists. `npm sbom` describes the packages, but knows neither which of them the bundles contain, nor Node and the C libraries.
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Validation } from '@cyclonedx/cyclonedx-library'
import { manifest, readJson, root, run } from './checkout.js'

function component(name, version, license, purl = `pkg:generic/${name}@${encodeURIComponent(version)}`) {
  return { 'bom-ref': purl, type: 'library', name, version, purl, ...(license && { licenses: [{ expression: license }] }) }
}

function lmdbLibraries() {
  const versionIn = header => {
    const text = readFileSync(join(root, 'node_modules/lmdb/dependencies', header), 'utf8')
    return text.match(/(?<=#define \w+_VERSION_(?:MAJOR|MINOR|PATCH|RELEASE)\s+)\d+/g).join('.')
  }
  return [
    component('liblmdb', versionIn('lmdb/libraries/liblmdb/lmdb.h'), 'OLDAP-2.8'),
    component('lz4', versionIn('lz4/lib/lz4.h'), 'BSD-2-Clause'),
  ]
}

/** Describes the Node at `binary`, with the libraries that it reports, and the conda packages of a test build. */
export function runtimeComponents(binary, condaPackages) {
  const versions = JSON.parse(run(binary, ['--print', 'JSON.stringify(process.versions)']))
  const libraries = Object.entries(versions).filter(([name, version]) => version && !['node', 'modules', 'napi'].includes(name))
  const node = {
    ...component('node', versions.node, 'MIT'),
    type: 'application',
    cpe: `cpe:2.3:a:nodejs:node.js:${versions.node}:*:*:*:*:*:*:*`,
    components: libraries.map(([name, version]) => component(name, version)),
  }
  return [node, ...condaPackages.map(({ name, version, license }) => component(name, version, license, `pkg:conda/${name}@${version}`))]
}

/** A package may name its repository as scp does, in the form git@HOST:PATH, but the schema demands a URL. */
const withUrl = reference => ({ ...reference, url: reference.url.replace(/^git@([^:/]+):/, 'git+ssh://git@$1/') })

/** Returns the JSON text for the built program, the packages at `paths` such as node_modules/koffi, and `others`. Throws if it fails the schema. */
export async function sbomOf(paths, others = []) {
  const installed = paths.map(path => readJson(root, path, 'package.json')).map(({ name, version }) => `${name}@${version}`)
  const shipped = new Set([...readJson(root, 'dist/bin/third-party.json'), ...installed])
  const sbom = JSON.parse(run('npm', ['sbom', '--sbom-format=cyclonedx', '--sbom-type=application', '--include=dev']))
  const packages = [...shipped].map(ref => {
    const found = sbom.components.find(each => each['bom-ref'] === ref)
    assert.ok(found, `the program contains ${ref}, which is not installed. Run: npm ci`)
    // npm marks the packages of the web UI as for development, and scanners would skip them.
    return { ...found, scope: 'required', properties: undefined, externalReferences: found.externalReferences.map(withUrl) }
  })
  const components = [...packages, ...lmdbLibraries(), ...others]
  const dependencies = [
    { ref: sbom.metadata.component['bom-ref'], dependsOn: components.map(each => each['bom-ref']) },
    ...sbom.dependencies
      .filter(({ ref }) => shipped.has(ref))
      .map(({ ref, dependsOn }) => ({ ref, dependsOn: dependsOn.filter(each => shipped.has(each)) })),
  ]
  // npm uses the name of the checkout's directory.
  sbom.metadata.component.name = manifest.name
  const text = JSON.stringify({ ...sbom, components, dependencies }, undefined, 2)
  const errors = await new Validation.JsonStrictValidator(sbom.specVersion).validate(text)
  assert.ok(errors === null, `the CycloneDX list fails its schema: ${JSON.stringify(errors, ['instancePath', 'message'])}`)
  return text
}
