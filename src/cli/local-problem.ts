/** Builds a problem that the command has found itself, in the form of the agent's. */
import type { StatusProblem } from '../wire/views/status.ts'

export function localProblem(Kind: string, Text: string, Advice: string, Severity: StatusProblem['Severity'] = 'warning'): StatusProblem {
  return { Kind, Severity, Service: '', Peer: '', Source: '', Destination: '', Text, Advice }
}
