/** TCP keep-alive for connections without an idle timeout. Accepted connections share the schedule of dialled ones. */
export { keepAlive } from '../../lib/dial/keep-alive.ts'
