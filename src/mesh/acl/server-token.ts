/** Describes the management tokens that servers create from their configuration. The description identifies them. */
export const initialTokenDescription = 'Initial Management Token'

/** In secure mode, each of several servers has a token of its own. */
export function serverTokenDescription(node: string): string {
  return `${initialTokenDescription} of ${node}`
}
