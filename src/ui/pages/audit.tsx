/** The audit log, newest first. The agent filters it, so older records can be found by their kind and name. */
import { actorText, changeLines, subjectText, type AuditRecord } from '../../wire/views/audit.ts'
import { useView } from '../live/views.ts'
import { Form, openDialog } from '../parts/dialog.tsx'
import { DiffLines } from '../parts/diff-lines.tsx'
import { Field, Select } from '../parts/fields.tsx'
import { Empty, Facts, Page, Show } from '../parts/page.tsx'
import { Table } from '../parts/table.tsx'
import { remember, type Route } from '../route.ts'
import { date, label } from '../text.ts'

const limit = 150

const titleOf = (record: AuditRecord) => `${label(record.Action)} ${subjectText(record)}`

export function AuditPage({ get }: Route) {
  const view = useView('audit', { kind: get('kind'), name: get('of'), limit: String(limit) })
  const kinds = (view.value?.kinds ?? []).map(kind => [kind, kind] as const)
  return (
    <Page title="Audit log" about="Changes of peerings, config entries, tokens and the CA. Secrets are not recorded.">
      <div class="card">
        <div class="toolbar filters">
          <Select label="Kind" value={get('kind')} onChange={kind => remember('kind', kind)} options={[['', 'All'], ...kinds]} />
          <Field label="Exact name" trims value={get('of')} onChange={name => remember('of', name)} />
        </div>
        <Show view={view}>
          {({ records }) => (
            <Table
              name="changes"
              rows={records.toReversed()}
              id={row => row.ID}
              empty={<Empty title="No recorded change matches" />}
              columns={[
                {
                  title: 'Change',
                  class: 'broad',
                  cell: row => (
                    <button type="button" class="link" onClick={() => openDialog(<Details {...row} />)}>
                      {titleOf(row)}
                    </button>
                  ),
                },
                { title: 'Operation', class: 'wide-only', cell: row => row.Operation ?? '–' },
                { title: 'By', class: 'wide-only', cell: row => <bdi>{actorText(row.Actor)}</bdi> },
                { title: 'From', class: 'narrow wide-only', cell: row => row.Actor.From ?? '–' },
                { title: 'Time', cell: row => <span class="muted">{date(row.Time)}</span> },
              ]}
            />
          )}
        </Show>
      </div>
      {view.value?.records.length === limit && (
        <p class="hint">
          These are the newest {limit}. Filter them, or run <code>isthmus audit --limit 0</code>.
        </p>
      )}
    </Page>
  )
}

function Details(record: AuditRecord) {
  const { Time, Server, Operation, Actor } = record
  return (
    <Form title={titleOf(record)}>
      <Facts
        of={{
          Time: date(Time),
          Operation,
          By: actorText(Actor),
          'Accessor ID': Actor.AccessorID,
          From: Actor.From,
          Request: Actor.Request,
          Server,
        }}
      />
      <DiffLines lines={changeLines(record)} />
    </Form>
  )
}
