/**
 * Creates the ACL auth method for pods if it is missing, with a binding rule that grants each pod its service identity. The cluster's
 * administrator may add binding rules, or restrict the default one.
 */
import { AuthMethod, BindingRule } from '../../mesh/acl/records.ts'
import { authMethod } from '../conventions.ts'
import { PodLogin } from '../pod-login.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

export function keepAuthMethod(scope: Scope): void {
  const { logins } = scope.parts.acl
  logins.builtIn.set(authMethod, new PodLogin(scope.cluster, scope.parts.tables.partitionName))
  const reconcile = async () => {
    if (!logins.method(authMethod).value)
      await logins.writeMethod(AuthMethod.parse({ name: authMethod, type: 'kubernetes', description: 'Pods of this Kubernetes cluster' }))
    if (logins.rules(authMethod).value.length === 0)
      await logins.writeRule(BindingRule.parse({ authMethod, bindType: 'service', bindName: '${service}' }))
  }
  new WorkQueue(scope, { name: 'the auth method of pods', needs: [], reconcile }).add()
}
