/** Identifies this build: its version, its commit, and the format of the data that it stores. */

/** The version in package.json. */
export const version = '0.6.0'

/** The last format in agent/state/catalog/open-store.ts. It is repeated here so that `isthmus version` does not load the store. */
export const dataFormat = 12

/** The protocol number that the processes of a cluster exchange. Each release raises it, along with the data format. */
export const protocol = dataFormat

/** The only other release that a cluster runs beside this one, for a rolling upgrade. */
export const previousRelease = { version: '0.6.0', protocol: 11 } as const

export function isTooOld(itsProtocol: number): boolean {
  return itsProtocol < previousRelease.protocol
}

/** The one refusal of such a process. */
export function tooOldText(name: string): string {
  return `${name} runs a release before ${previousRelease.version}. Upgrade it.`
}

/** Defined by scripts/build-program.js. */
declare const ISTHMUS_COMMIT: string | undefined

/**
 * The git commit of this build. Empty outside the bundled program, and if that was not built in a git checkout. It ends in `-dirty` if
 * tracked files had changes.
 */
export const commit = typeof ISTHMUS_COMMIT === 'string' ? ISTHMUS_COMMIT : ''

/** The version as partners see it. */
export const buildName = commit === '' ? version : `${version}+${commit.slice(0, 7)}`

/** A server of the Helm chart states this version instead, so that its partners print the steps that work with pods. */
export const kubernetesBuildName = `${buildName}${commit === '' ? '+' : '.'}kubernetes`

export function isKubernetesBuild(name: string | undefined): boolean {
  return /[+.]kubernetes$/.test(name ?? '')
}
