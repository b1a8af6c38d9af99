/** The flags that limit the requests of a caller or a peer. */
import { InvalidArgumentError, type Command } from 'commander'
import { readRate } from '../mesh/config/rate.ts'
import { wholeNumber } from './command.ts'

export interface QuotaFlags {
  rate?: NonNullable<ReturnType<typeof readRate>>
  burst?: number
  concurrency?: number
}

export function withQuotaFlags(command: Command): Command {
  return command
    .option(
      '--rate <rate>',
      'requests (for tcp, connections) to each instance of a service: 100/s, 600/m or 1000/h; 0 for no limit',
      parseRate,
    )
    .option('--burst <number>', 'requests that may arrive at once; default: the number in --rate', wholeNumber)
    .option('--concurrency <number>', 'in-flight requests (for tcp, open connections) at each instance; 0 for no limit', wholeNumber)
}

/** Converts the given flags to quota fields as the HTTP API names them. */
export function quotaOf({ rate, burst, concurrency }: QuotaFlags): Record<string, number> {
  return {
    ...(rate && { RequestsPerSecond: rate.requestsPerSecond, RequestsMaxBurst: rate.requestsMaxBurst }),
    ...(burst !== undefined && { RequestsMaxBurst: burst }),
    ...(concurrency !== undefined && { MaxConcurrentRequests: concurrency }),
  }
}

export function parseRate(text: string): NonNullable<QuotaFlags['rate']> {
  const rate = readRate(text)
  if (rate === undefined) throw new InvalidArgumentError('write a rate such as 100/s, 600/m or 1000/h.')
  return rate
}
