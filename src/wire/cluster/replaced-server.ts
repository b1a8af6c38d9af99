/** The advice that proxies, peers and `check` give about a server which was replaced by one restored from its backup. */
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'

/** `seen` is the generation of the other server. */
export function replacedAdvice(seen: number): AdviceText {
  return advised`Stop the replaced server, and start the new one. If that one is gone for good, repeat its revocations at the remaining server, and run there: ${isthmus`operator raise-generation ${String(seen)}`}`
}
