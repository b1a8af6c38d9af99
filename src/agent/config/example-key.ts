/** Recognizes the `encrypt` key that earlier manuals showed. Anyone can join a cluster with it, so only an existing cluster may keep it. */
import { MeshError } from '../../lib/errors.ts'

const exampleKey = 'bWFrZSB5b3VyIG93biBieTogaXN0aG11cyBrZXlnZW4='
const text = 'encrypt is the example of the documentation: whoever reads that can join this cluster; make your own: isthmus keygen'

export function exampleKeyProblem(encryptKey: Buffer | undefined): string | undefined {
  return encryptKey?.toString('base64') === exampleKey ? text : undefined
}

/** Call this before a new cluster stores anything, because the key also seals the cluster key in etcd. */
export function refuseExampleKey(encryptKey: Buffer | undefined): void {
  const problem = exampleKeyProblem(encryptKey)
  if (problem !== undefined) throw new MeshError('invalid', problem)
}
