/** `isthmus preflight`: lists what joining the mesh would change for Kubernetes manifests. Exit code 1 if a workload would break. */
import type { Command } from 'commander'
import { UserError } from '../../../lib/user-error.ts'
import { readText } from '../../../lib/host/user-input.ts'
import { withFormat } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { printResults, type ResultFlags } from '../diagnostics/check/print.ts'

export function registerPreflight(program: Command, context: CliContext): void {
  const command = program
    .command('preflight')
    .description('List what joining the mesh would change for Kubernetes manifests')
    .argument('<path...>', 'files or folders with manifests in YAML or JSON; - for standard input')
    .option('--config <file>', 'output of: kubectl get configmap isthmus -n isthmus -o yaml; default: the values of the chart')
    .option('--namespace <name>', 'Kubernetes namespace of objects that name none', 'default')
    .action(async (paths: string[], flags: ResultFlags & { config?: string; namespace: string }) => {
      const { Manifests } = await import('../../../kubernetes/preflight/manifests.ts')
      const { defaultSettings, preflight } = await import('../../../kubernetes/preflight/preflight.ts')
      const { parseMeshConfigMap } = await import('../../../kubernetes/inject/inject-manifests.ts')
      const settings = flags.config ? parseMeshConfigMap(await readText(flags.config, context), flags.config).settings : defaultSettings
      const manifests = new Manifests()
      for (const path of paths) await manifests.read(path, flags.namespace, context)
      const report = preflight(manifests, settings)
      if ([...report.keys()].every(subject => subject === 'skipped')) {
        const advice = 'render a chart with "helm template", and an overlay with "kubectl kustomize"'
        throw new UserError([`found no workload in ${paths.join(', ')}; ${advice}`, ...[...manifests.skipped].slice(0, 3)].join('\n'))
      }
      await printResults(report, flags, context)
    })
  withFormat(command).option('--strict', 'exit with 1 for a warning, too; default: only if a workload would break')
}
