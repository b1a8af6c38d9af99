// Hostile input for proofs of renewed certificates: their frames, and their content.
import t from 'tap'
import { createProof, provenChain } from '../../../src/proxy/identity/certificate-proof.ts'
import { frame } from '../../../src/proxy/mux/frames.ts'
import { boolean, sample, tuple, uint8Array } from '../../support/fast-check.ts'
import { Mint } from '../../support/mint.ts'
import { tlsPair } from '../../support/network/socket-pair.ts'
import { ack, data, encode, hand, listen, ping, syn } from '../mux/wire.ts'

t.test('a damaged proof proves nothing but the chain that was signed', async t => {
  const mint = new Mint()
  const leaf = await mint.leaf(await mint.root('east.consul'), { san: 'URI:spiffe://east.consul/web' })
  const { near, far } = await tlsPair(t)
  const proof = createProof(near, 'client', { ...leaf, generation: '' })
  t.equal(provenChain(far, 'client', proof)?.join(), leaf.certPem, 'the intact proof is accepted')
  const chainStart = proof.indexOf('\n') + 1
  const accepted = (await sample(tuple(uint8Array({ minLength: 3, maxLength: 8 }), boolean()), { numRuns: 1000 }))
    .map(([bytes, isInserted]) => {
      const [at, damage] = [Buffer.from(bytes).readUInt16BE() % proof.length, bytes.subarray(2)]
      return Buffer.concat([proof.subarray(0, at), damage, proof.subarray(isInserted ? at : at + damage.length)])
    })
    .filter(damaged => provenChain(far, 'client', damaged) !== undefined)
  // The decoder of the signature skips characters that are not base64.
  const changed = accepted.filter(each => !each.subarray(each.indexOf('\n') + 1).equals(proof.subarray(chainStart)))
  t.strictSame(changed, [], 'no proof with a changed chain is accepted')
})

t.test('a session keeps only the latest proof, apart from the data of its streams, wherever a read ends', async t => {
  const proof = (text: string) => encode(frame.proof, 0, 0, text)
  const offer = ping(ack, 7)
  const bytes = Buffer.concat([offer, proof('first'), data(syn, 1, 'one '), proof('latest'), data(0, 9, 'no stream'), data(0, 1, 'two')])
  const seen = new Set<string>()
  for (let at = 1; at < bytes.length; at++) {
    let text = () => ''
    const { session, hear } = hand('server', { onStream: stream => ({ text } = listen(stream)) })
    session.proofs.offer()
    await hear(bytes.subarray(0, at), bytes.subarray(at))
    seen.add(`${String(session.proofs.received)}; ${text()}`)
  }
  t.strictSame([...seen], ['latest; one two'])
})
