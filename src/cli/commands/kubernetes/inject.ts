/** `isthmus inject`: adds sidecars to Kubernetes manifests, as the webhook does. */
import type { Command } from 'commander'
import { readText } from '../../../lib/host/user-input.ts'
import type { CliContext } from '../../context.ts'

export function registerInject(program: Command, context: CliContext): void {
  program
    .command('inject')
    .description('Print Kubernetes manifests with sidecars added')
    .argument('<file>', 'manifests in YAML or JSON; - for standard input')
    .requiredOption('--config <file>', 'output of: kubectl get configmap isthmus -n isthmus -o yaml')
    .option('--namespace <name>', 'Kubernetes namespace of workloads that name none', 'default')
    .action(async (file: string, { config, namespace }: { config: string; namespace: string }) => {
      const { injectManifests, parseMeshConfigMap } = await import('../../../kubernetes/inject/inject-manifests.ts')
      const mesh = parseMeshConfigMap(await readText(config, context), config)
      const { yaml, warnings } = injectManifests(await readText(file, context), file, mesh, namespace)
      for (const warning of warnings) context.stderr.write(`Warning: ${warning}\n`)
      context.stdout.write(yaml)
    })
}
