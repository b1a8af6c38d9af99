/** ACL tokens and policies. The lists hold no secrets. */
import type { TokenJson } from '../../wire/api/acl.ts'
import { editPolicy, editToken } from '../forms/access.tsx'
import { useView } from '../live/views.ts'
import { Empty, Page, Show, Tabs } from '../parts/page.tsx'
import { Tags } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { href, type Route } from '../route.ts'
import { date } from '../text.ts'

export function AccessPage({ get }: Route) {
  const cluster = useView('cluster')
  const mode = cluster.value?.aclMode
  const isTokens = get('tab') !== 'Policies'
  if (mode === undefined || mode === 'off') {
    const off = (
      <Empty title="ACLs are off">
        Every client that reaches this agent may do everything. To turn them on step by step, see <code>isthmus acl mode --help</code>
      </Empty>
    )
    return (
      <Page title="Access">
        <div class="card">
          <Show view={cluster}>{() => off}</Show>
        </div>
      </Page>
    )
  }
  const about = mode === 'enforce' ? 'ACLs are enforced.' : 'ACLs only report: requests that lack a permission are recorded, and pass.'
  return (
    <Page
      title="Access"
      about={about}
      actions={
        <WriteButton needs="acl" class="primary" onClick={() => (isTokens ? editToken() : editPolicy())}>
          New {isTokens ? 'token' : 'policy'}
        </WriteButton>
      }
    >
      <Tabs tabs={['Tokens', 'Policies']} current={isTokens ? 'Tokens' : 'Policies'} href={tab => href('access', { tab })} />
      <div class="card">{isTokens ? <Tokens /> : <Policies />}</div>
    </Page>
  )
}

function grantsOf({
  Policies: policies = [],
  Roles = [],
  ServiceIdentities = [],
  NodeIdentities = [],
  TemplatedPolicies = [],
}: TokenJson): string[] {
  return [
    ...policies.map(each => each.Name),
    ...Roles.map(each => `role ${each.Name}`),
    ...ServiceIdentities.map(each => `service ${each.ServiceName}`),
    ...NodeIdentities.map(each => `node ${each.NodeName}`),
    ...TemplatedPolicies.map(each => `${each.TemplateName} ${each.TemplateVariables?.Name ?? ''}`.trim()),
  ]
}

function Tokens() {
  return (
    <Show view={useView('tokens')}>
      {rows => (
        <Table
          name="tokens"
          rows={rows}
          id={row => row.AccessorID}
          search={row => `${row.AccessorID} ${row.Description} ${grantsOf(row).join(' ')}`}
          empty={<Empty title="No tokens" />}
          columns={[
            {
              title: 'Token',
              sort: row => row.Description,
              cell: row => (
                <button type="button" class="link" onClick={() => editToken(row)}>
                  <bdi>{row.Description || 'No description'}</bdi>
                </button>
              ),
            },
            { title: 'Grants', cell: row => <Tags tags={grantsOf(row)} /> },
            { title: 'Accessor', class: 'wide-only broad', cell: row => <code class="muted">{row.AccessorID}</code> },
            {
              title: 'Expires',
              class: 'wide-only narrow',
              sort: row => row.ExpirationTime ?? 'never',
              cell: row => date(row.ExpirationTime),
            },
          ]}
        />
      )}
    </Show>
  )
}

function Policies() {
  return (
    <Show view={useView('policies')}>
      {rows => (
        <Table
          name="policies"
          rows={rows}
          id={row => row.ID}
          search={row => `${row.Name} ${row.Description} ${row.Rules}`}
          empty={<Empty title="No policies" />}
          columns={[
            {
              title: 'Policy',
              class: 'broad',
              cell: row => (
                <button type="button" class="link" onClick={() => editPolicy(row)}>
                  {row.Name}
                </button>
              ),
            },
            { title: 'Description', cell: row => <bdi class="muted">{row.Description}</bdi> },
          ]}
        />
      )}
    </Show>
  )
}
