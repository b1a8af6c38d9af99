/**
 * Decodes the Huffman code of RFC 7541 appendix B, one octet at a time. It uses a state machine whose states are the inner nodes of the
 * code's tree. Every step costs the same, and errors are checked once at the end.
 */
import { badValue, forbidden } from './octets.ts'

/** Code length of each symbol in base 36; the last one is EOS. The code is canonical, so the lengths define it completely. */
const lengths = [
  'dnsssssssoussussssssssusssssssss6aacd68baa8b8666555666666678f6ca',
  'd67777777777777777777777878djde6f56565666577666567655677777fbeds',
  'kmkkmmmnmnnnnnonoomnonnnnlmnmnnomlkmmnnlnmmolmnnllmlnmnnkmmmnmmn',
  'qqkjmnmpqqqrrqopjlqrrqrollqqsrrrkoklmllnmmppooqnqrqqrrrrrsrrrrrq',
  'u',
].join('')
const eos = 256

/**
 * A step of the machine: bits 0-7 and 16-23 are the decoded symbols, bits 24-25 their number, and bits 8-15 the next state. Two flags
 * follow.
 */
const forbiddenFlag = 1 << 26
const faultFlag = 1 << 27

/** The steps of the machine, indexed by state and octet. */
const steps = new Int32Array(256 * 256)
/** For each state, whether a string may end in it: after at most seven bits of padding, all ones. */
const mayEnd = new Uint8Array(256)
/** The machine is built when the first string is decoded, so a proxy without HTTP/2 has none. */
let isBuilt = false

/** Buffer size that `decodeHuffman` needs for an input of this length: the shortest code has five bits, and each step writes two bytes. */
export function huffmanRoom(bytes: number): number {
  return Math.ceil((bytes * 8) / 5) + 2
}

/**
 * Decodes bytes[start, end). Returns -1 for an invalid code, else twice the decoded length, plus 1 if the string contains an octet that
 * is forbidden in values.
 */
export function decodeHuffman(bytes: Buffer, start: number, end: number, into: Buffer): number {
  if (!isBuilt) buildMachine()
  let step = 0
  let flags = 0
  let at = 0
  for (let i = start; i < end; i++) {
    step = steps[(step & 0xff00) | bytes[i]!]!
    flags |= step
    into[at] = step
    into[at + 1] = step >>> 16
    at += (step >>> 24) & 3
  }
  if ((flags & faultFlag) !== 0 || mayEnd[(step >>> 8) & 0xff] === 0) return -1
  return at * 2 + ((flags & forbiddenFlag) === 0 ? 0 : 1)
}

/** The code of each symbol as a string of ones and zeros. */
export function huffmanCodes(): string[] {
  const codes: string[] = []
  let code = 0
  for (let length = 1; length <= 30; length++) {
    for (let symbol = 0; symbol <= eos; symbol++)
      if (Number.parseInt(lengths[symbol]!, 36) === length) codes[symbol] = (code++).toString(2).padStart(length, '0')
    code *= 2
  }
  return codes
}

/** The tree of the code. `next[node * 2 + bit]` is an inner node, or a symbol in the form ~symbol. */
function tree(): Int32Array {
  const next = new Int32Array(512)
  let nodes = 1
  for (const [symbol, code] of huffmanCodes().entries()) {
    let node = 0
    for (const bit of code.slice(0, -1)) {
      const branch = node * 2 + Number(bit)
      if (next[branch] === 0) next[branch] = nodes++
      node = next[branch]!
    }
    next[node * 2 + Number(code.at(-1))] = ~symbol
  }
  return next
}

function buildMachine(): void {
  isBuilt = true
  const next = tree()
  for (let state = 0; state < 256; state++) fill(next, state, state, 0, 0, 0)
  for (let state = 0, bits = 0; bits < 8; bits++, state = next[state * 2 + 1]!) mayEnd[state] = 1
}

/**
 * Fills in the steps from `state` for all octets whose first `bits` bits are `octet`. Those bits have led to the tree node `node`, and have
 * decoded the symbols in `step`.
 */
function fill(next: Int32Array, state: number, node: number, octet: number, bits: number, step: number): void {
  if (bits === 8) {
    steps[(state << 8) | octet] = step | (node << 8)
    return
  }
  for (let bit = 0; bit < 2; bit++) {
    const to = next[node * 2 + bit]!
    const symbol = ~to
    if (to >= 0) fill(next, state, to, (octet << 1) | bit, bits + 1, step)
    else if (symbol === eos) fill(next, state, 0, (octet << 1) | bit, bits + 1, step | faultFlag)
    else fill(next, state, 0, (octet << 1) | bit, bits + 1, withSymbol(step, symbol))
  }
}

function withSymbol(step: number, symbol: number): number {
  const flag = (forbidden[symbol]! & badValue) === 0 ? 0 : forbiddenFlag
  const second = ((step >>> 24) & 3) === 1
  return (step | flag | (second ? symbol << 16 : symbol)) + (1 << 24)
}
