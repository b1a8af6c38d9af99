/** The Meta by which a mesh gateway of this release declares what it can do. An exporter offers a feature only if its gateways have it. */
import { selectsInstancesMeta } from '../catalog/keyed-instances.ts'
import { keepsSubsetsMeta } from './offered-subsets.ts'

export const gatewayFeatures = { [selectsInstancesMeta]: 'true', [keepsSubsetsMeta]: 'true' } as const
