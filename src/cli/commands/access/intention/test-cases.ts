/** `isthmus intention test`: tests intentions and routes in CI. Exit code 0 if all cases pass, else 1. */
import { UserError } from '../../../../lib/user-error.ts'
import { readText } from '../../../../lib/host/user-input.ts'
import { EntrySet } from '../../../../mesh/validation/entry-set.ts'
import { callOf, differences, parseCases, titleOf, CaseFile, type IntentionCase } from '../../../../mesh/explain/intention-cases.ts'
import { providerResource } from '../../../../mesh/config/jwt-provider.ts'
import { Outcomes, type Outcome } from '../../../../mesh/explain/outcome.ts'
import { JwtVerifier } from '../../../../wire/jwt/jwt-verifier.ts'
import { agentEntries, entryOf, type AgentEntries } from '../../../agent-entries.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { type AgentCall, checkFormat, say } from '../../../command.ts'
import { warnOfDetached } from '../../../detached-proxies.ts'
import { parseDocument } from '../../../../lib/text/document.ts'

export async function testCases(call: AgentCall<{ format: string }>): Promise<void> {
  const { args, client, flags, context } = call
  const format = checkFormat(flags.format)
  const [name, ...more] = args
  if (name === undefined || more.length > 0) throw new UserError('Missing the file with the test cases: isthmus intention test FILE')
  const parsed = parseCases(parseDocument(await readText(name, context), name, CaseFile))
  if (!parsed.ok) throw new UserError(`${name} has no valid test cases:\n${parsed.problems.map(each => `  ${each}`).join('\n')}`)
  const { file } = parsed
  const { entries, context: cluster } = await entriesOf(file, name, client)
  const outcomes = new Outcomes(entries, { ...cluster, ...(file.default ? { defaultAction: file.default } : {}) })
  const tokens = new JwtVerifier(new Map(entries.all('jwt-provider').map(each => [each.name, providerResource(each)])))
  const results = file.cases.map(each => ({
    title: titleOf(each),
    differs: differences(each, outcomeOf(each, outcomes, tokens)),
  }))
  const failed = results.filter(each => each.differs.length > 0)
  if (format === 'json')
    say(
      context,
      JSON.stringify({
        Passed: results.length - failed.length,
        Failed: failed.map(each => ({ Case: each.title, Differs: each.differs })),
      }),
    )
  else {
    for (const { title, differs } of failed) say(context, `FAILED ${title}\n${differs.map(each => `  ${each}`).join('\n')}`)
    say(context, `${results.length - failed.length} passed, ${failed.length} failed`)
  }
  const served = file.cases.flatMap(({ destination }) => (destination.peer || destination.partition ? [] : [destination.service]))
  if (file.entries === undefined && served.length > 0) await warnOfDetached(call, [...new Set(served)])
  if (failed.length > 0) throw new UserError('')
}

/** Evaluates a test case. The verdict is `unknown` if it depends on a JWT signature whose keys only the sidecars have. */
function outcomeOf(each: IntentionCase, outcomes: Outcomes, tokens: JwtVerifier): Outcome {
  const refused = outcomes.of(callOf(each, request => tokens.explain(request)))
  const accepted = outcomes.of(callOf(each, request => tokens.explain(request).assumingSigned))
  if (accepted.verdict === refused.verdict) return refused
  const text = `${accepted.verdict} if the signature of the token is valid, which only a sidecar can check; give the case claims instead`
  return { ...accepted, verdict: 'unknown', text }
}

/** Returns the config entries of the test file, or the agent's entries if the file has none. */
async function entriesOf(file: CaseFile, name: string, client: AgentClient): Promise<Omit<AgentEntries, 'services'>> {
  const partition = file.partition?.toLowerCase() ?? client.partition
  if (file.entries === undefined) {
    const { entries, context } = await agentEntries(partition === undefined ? client : client.inPartition(partition))
    return { entries: entries.inPartition(partition), context }
  }
  const entries = file.entries.map((each, i) => entryOf({ ...(partition && { partition }), ...each }, `${name}: entries[${i}]`))
  // `allow` is the default intention policy of an agent that configures none.
  return { entries: new EntrySet(entries, partition), context: { datacenter: file.datacenter, defaultAction: 'allow' } }
}
