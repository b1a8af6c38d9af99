/** `isthmus run` preloads this into Node programs, most of whose clients ignore `http_proxy`. Their connections to mesh names go to its sidecar. */
import { hideAddedProxy } from './hidden-proxy.ts'
import { inheritedPorts } from './inherited-ports.ts'
import { hookConnections, hookLookups } from './node-hooks.ts'

const ports = inheritedPorts('the sidecar runs in "isthmus run"')
hideAddedProxy()
hookConnections(ports)
hookLookups(ports)
