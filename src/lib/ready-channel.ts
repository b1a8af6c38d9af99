/**
 * A proxy publishes to this channel just before it reports that it is ready. The program's launcher, which is bundled separately, tunes
 * the process then. An app's process has no subscriber.
 */
import { channel } from 'node:diagnostics_channel'

export const readyChannel = channel('isthmus.proxy.ready')
