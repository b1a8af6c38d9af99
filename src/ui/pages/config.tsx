/** Lists all config entries. Kinds and fields that have no form of their own are edited from this page. */
import { editEntry } from '../forms/entry.tsx'
import { useView } from '../live/views.ts'
import { Empty, Page, Show, Unreadable } from '../parts/page.tsx'
import { Table } from '../parts/table.tsx'
import { useMayWrite } from '../parts/write-button.tsx'

export function ConfigPage() {
  const mayWrite = [useMayWrite('service'), useMayWrite('intention'), useMayWrite('mesh')].includes(true)
  return (
    <Page
      title="Config entries"
      about="Protocols, routes, failover, JWT providers and more. Each change is previewed."
      actions={
        mayWrite && (
          <button type="button" class="primary" onClick={() => editEntry('service-defaults', '')}>
            New entry
          </button>
        )
      }
    >
      <Unreadable resource="intention" what="entries with intentions" />
      <div class="card">
        <Show view={useView('entries')}>
          {rows => (
            <Table
              name="config entries"
              rows={rows}
              id={row => `${row.Kind} ${row.Name}`}
              search={row => `${row.Kind} ${row.Name}`}
              sortBy="Name"
              empty={<Empty title="No config entries" />}
              columns={[
                {
                  title: 'Name',
                  sort: row => row.Name,
                  cell: row => (
                    <button
                      type="button"
                      class="link"
                      aria-label={`Edit ${row.Kind} ${row.Name}`}
                      onClick={() => editEntry(row.Kind, row.Name)}
                    >
                      <bdi>{row.Name}</bdi>
                    </button>
                  ),
                },
                { title: 'Kind', sort: row => row.Kind, cell: row => row.Kind },
                { title: 'Index', class: 'number wide-only', sort: row => row.ModifyIndex ?? 0, cell: row => row.ModifyIndex },
              ]}
            />
          )}
        </Show>
      </div>
    </Page>
  )
}
