/**
 * Carries certificate proofs (identity/renewal.ts) over a multiplexed or HTTP/2 session. Each end offers to receive them in a form that earlier
 * releases ignore, and a proof is sent only after the other end's offer. At most two proofs are buffered: the latest complete one, and the
 * one that is arriving.
 */

/** A proof fits into the largest HTTP/2 frame that every implementation accepts. */
export const maxProofBytes = 16 * 1024

interface ProofFrames {
  sendOffer(): void
  sendProof(proof: Buffer): void
}

export class ProofChannel {
  /** True once both ends have offered to receive proofs. */
  isAgreed = false
  /** The latest proof of the other end. It replaces an earlier one that has not been accepted yet. */
  received: Buffer | undefined
  private readonly frames: ProofFrames
  private hasOffered = false
  private arriving: { bytes: Buffer; length: number } | undefined

  constructor(frames: ProofFrames) {
    this.frames = frames
  }

  /** Call it before the session reads, or the other end's offer is missed. */
  offer(): void {
    this.hasOffered = true
    this.frames.sendOffer()
  }

  send(proof: Buffer): void {
    if (this.isAgreed && proof.length <= maxProofBytes) this.frames.sendProof(proof)
  }

  // Called by the session.

  offerReceived(): void {
    this.isAgreed = this.hasOffered
  }

  /** Begins to receive a proof. Returns false if none was agreed on, or if the length is out of bounds. */
  begin(length: number): boolean {
    if (!this.isAgreed || length === 0 || length > maxProofBytes) return false
    this.arriving = { bytes: Buffer.alloc(length), length: 0 }
    return true
  }

  /** Receives the next bytes of the proof. They are discarded unless a proof has begun. */
  receive(chunk: Buffer, start: number, end: number): void {
    const { arriving } = this
    if (arriving === undefined) return
    arriving.length += chunk.copy(arriving.bytes, arriving.length, start, end)
    if (arriving.length < arriving.bytes.length) return
    this.received = arriving.bytes
    this.arriving = undefined
  }
}
