/** `isthmus pod-proxy`: the command of an injected sidecar and of the chart's mesh gateway. Users do not run it, so the help omits it. */
import type { Command } from 'commander'
import type { CliContext } from '../../context.ts'
import { untilSignal } from '../../process/running.ts'

export function registerPodProxy(program: Command, { env }: CliContext): void {
  program
    .command('pod-proxy', { hidden: true })
    .description('Run the proxy of a Kubernetes pod')
    .action(async () => {
      const { startPodProxy } = await import('../../../kubernetes/pod/pod-proxy.ts')
      await untilSignal(signal => startPodProxy(env, signal), { isService: true })
    })
}
