/** Recognizes the archive, the .deb and the .rpm, which bring their own Node. Their users have neither `node` nor `npm`. */
import { existsSync } from 'node:fs'

/** Returns undefined for a checkout or an npm installation. scripts/release/directory.js defines the layout. */
export function standaloneInstallation(): { command: string; isTestBuild: boolean } | undefined {
  const root = /^(.*)\/runtime\/bin\/node$/.exec(process.execPath)?.[1]
  const command = `${root}/bin/isthmus`
  if (root === undefined || !existsSync(command)) return undefined
  return { command, isTestBuild: existsSync(`${root}/TEST-BUILD`) }
}
