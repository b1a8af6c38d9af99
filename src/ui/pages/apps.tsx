/** Lists the apps of `share --app` with their addresses. */
import type { AppRow } from '../../wire/sharing/apps.ts'
import { addShare, appsPath } from '../forms/share.tsx'
import { api } from '../live/api.ts'
import { useView } from '../live/views.ts'
import { confirmRemoval } from '../parts/dialog.tsx'
import { Card, Empty, Show } from '../parts/page.tsx'
import { ServiceLink } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { WriteButton } from '../parts/write-button.tsx'

function Remove({ Name, IsShared }: AppRow) {
  if (IsShared) return null
  const remove = () =>
    confirmRemoval('Remove', `the app ${Name}`, 'Its sidecar stops. The program itself keeps running.', () =>
      api('DELETE', appsPath, { Name }),
    )
  return (
    <WriteButton needs="mesh" class="small" aria-label={`Remove ${Name}`} onClick={remove}>
      Remove
    </WriteButton>
  )
}

export function AppsCard() {
  return (
    <Card
      title="Apps"
      actions={
        <WriteButton needs="mesh" onClick={() => addShare('', '')}>
          Share an app
        </WriteButton>
      }
    >
      <Show view={useView('apps')}>
        {rows => (
          <Table
            name="apps"
            rows={rows}
            id={row => row.id}
            empty={<Empty title="No app is shared by its address" />}
            columns={[
              { title: 'App', cell: row => <ServiceLink service={row.Name} peer="" /> },
              { title: 'Address', cell: row => row.URL },
              { title: 'Host', class: 'wide-only', cell: row => row.Node },
              { title: 'Actions', class: 'buttons', cell: row => <Remove {...row} /> },
            ]}
          />
        )}
      </Show>
    </Card>
  )
}
