/**
 * Plans the changes of the CA's roots as store operations. A new root becomes active at once if the active one can cross-sign it. Otherwise
 * it is staged: it joins the trust bundle first, and signs only when all peers, hosts and proxies have it.
 */
import type { CaRoot } from '../../state/catalog/tables/tables.ts'
import type { Op } from '../../state/store/store.ts'
import { deleteRoot, isSupplied, putKey, putRoot, type CaState, type SerialNumbers } from './ca-records.ts'
import { providerError } from './configuration.ts'
import { checkByHandshake, handshakeProblem, maxIntermediates } from './issuer.ts'
import { crossSign, type SigningRoot } from './root.ts'

export interface ChangeParts {
  serials: SerialNumbers
  datacenter: string
}

export interface RootChange {
  next: SigningRoot
  /** True if the operator has supplied `next`, which must then pass a trial handshake. */
  isForeign: boolean
  /** When the cross-certificate expires. If undefined, the new root becomes active at once, without a cross-certificate. */
  crossSignsUntilMs: number | undefined
}

export const maxCrossCertificates = 4

export async function changeRoot(state: CaState, { next, isForeign, crossSignsUntilMs }: RootChange, parts: ChangeParts): Promise<Op[]> {
  const { active, staged, configuration } = state
  const { root, key } = next
  if (configuration.droppedRootIds?.includes(root.id))
    throw providerError(`the root ${root.id} was dropped as compromised, and is never accepted again; use another CA`)
  if (isForeign) await checkByHandshake(next, parts.datacenter)
  const ops = [...(staged?.root.id === root.id ? [] : cancelStaging(state)), putKey(root.id, key)]
  if (root.id === active.root.id) return [...ops, putRoot({ ...root, intermediateCerts: active.root.intermediateCerts })]
  if (crossSignsUntilMs === undefined) return [...ops, ...activation(state, root)]
  // A root with an issuer cannot cross-sign: the issuer expires too soon, and the cluster does not have the anchor's key.
  if (!active.root.issuerChain) {
    const cross = crossSign(root, active, (await parts.serials.take()).serial, crossSignsUntilMs)
    // Older cross-certificates stay, for verifiers that have missed several rotations. Expired ones stay too, because the clock may be
    // wrong.
    const room = Math.min(maxCrossCertificates, maxIntermediates - (root.issuerChain?.length ?? 0))
    const crossSigned = { ...root, intermediateCerts: [cross, ...(active.root.intermediateCerts ?? [])].slice(0, room) }
    const isBuiltIn = !isForeign && !isSupplied(state)
    if (isBuiltIn || (await handshakeProblem({ root: crossSigned, key }, active.root.rootCert, parts.datacenter)) === undefined)
      return [...ops, ...activation(state, crossSigned)]
  }
  return [...ops, putRoot({ ...root, active: false, isStaged: true })]
}

export function activation({ active }: CaState, root: CaRoot): Op[] {
  return [putRoot({ ...active.root, active: false }), putRoot({ ...root, active: true, isStaged: undefined })]
}

/** Deletes the staged root, if any: a root that was staged by mistake must not stay trusted. */
export function cancelStaging({ staged }: CaState): Op[] {
  return staged ? deleteRoot(staged.root) : []
}

/**
 * Makes `kept` the only root, without cross-certificates. Former roots are always dropped together: an attacker with the key of one root
 * could use that root's public cross-certificate to be trusted through the root before it.
 */
export function dropRoots({ roots }: CaState, kept: CaRoot): { ops: Op[]; dropped: CaRoot[] } {
  const dropped = roots.filter(({ id }) => id !== kept.id)
  return {
    ops: [...dropped.flatMap(deleteRoot), putRoot({ ...kept, active: true, isStaged: undefined, intermediateCerts: null })],
    dropped,
  }
}
