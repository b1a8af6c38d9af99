/** The entry point of the shared worker. Unlike Web Locks and service workers, shared workers are available on pages served over plain HTTP. */
import { Hub } from './hub.ts'

// The tab passes the agent's URL as the worker's name.
const hub = new Hub(self.name)
addEventListener('connect', event => hub.connect((event as MessageEvent).ports[0]!))
