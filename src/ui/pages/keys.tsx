/** The key-value store, folder by folder, and one key. */
import { deleteKey, editKey, textOf } from '../forms/key.tsx'
import { useView } from '../live/views.ts'
import { Icon } from '../parts/icon.tsx'
import { Card, Empty, Facts, Page, Show, Unreadable } from '../parts/page.tsx'
import { Table } from '../parts/table.tsx'
import { WriteButton } from '../parts/write-button.tsx'
import { href, type Route } from '../route.ts'
import { counted } from '../text.ts'

/** The title of a key or folder, and the folders above it. */
function placeOf(path: string): { title: string; above: [string, string][] } {
  const parts = path.match(/[^/]*\/|[^/]+/g) ?? []
  const above = parts.map((_, i): [string, string] => [
    i === 0 ? 'Key/value' : parts[i - 1]!.slice(0, -1) || '/',
    href('kv', { prefix: parts.slice(0, i).join('') }),
  ])
  return { title: parts.at(-1) ?? 'Key/value', above }
}

export function KeysPage({ get }: Route) {
  const prefix = get('prefix')
  const isPartial = useView('cluster').value?.unreadable.includes('key')
  const link = (key: string) => {
    const isFolder = key !== prefix && key.endsWith('/')
    return (
      <a class="with-icon" href={isFolder ? href('kv', { prefix: key }) : href('key', { name: key })}>
        <Icon name={isFolder ? 'folder' : 'file'} />
        <bdi>{key.slice(prefix.length) || '(the key of this folder)'}</bdi>
      </a>
    )
  }
  return (
    <Page
      {...placeOf(prefix)}
      actions={
        <WriteButton needs="key" class="primary" onClick={() => editKey(prefix)}>
          New key
        </WriteButton>
      }
    >
      <Unreadable resource="key" what="keys" />
      <div class="card">
        <Show view={useView('keys', { name: prefix })}>
          {keys => (
            <Table
              name="keys"
              rows={keys}
              id={key => key}
              search={key => key.slice(prefix.length)}
              empty={<Empty title={isPartial ? 'No visible keys' : 'No keys'} />}
              columns={[{ title: 'Name', cell: link }]}
            />
          )}
        </Show>
      </div>
    </Page>
  )
}

export function KeyPage({ get }: Route) {
  const name = get('name')
  const view = useView('key', { name })
  const stored = view.value
  const text = stored ? textOf(stored) : undefined
  const actions = stored && (
    <>
      <WriteButton needs="key" class="danger" onClick={() => deleteKey(name, stored)}>
        Delete
      </WriteButton>
      {text !== undefined && (
        <WriteButton needs="key" class="primary" onClick={() => editKey(name, stored)}>
          Edit
        </WriteButton>
      )}
    </>
  )
  return (
    <Page {...placeOf(name)} actions={actions}>
      <Show view={view}>
        {key =>
          key ? (
            <Card title="Value" about={text === undefined && 'Not UTF-8, shown as base64. Change it with: isthmus kv put'}>
              <pre class="value">{text ?? key.base64}</pre>
              <Facts
                of={{
                  Size: counted(atob(key.base64).length, 'byte'),
                  Index: key.modifyIndex,
                  Flags: key.flags,
                  'Locked by session': key.session,
                }}
              />
            </Card>
          ) : (
            <Empty title="No such key" />
          )
        }
      </Show>
    </Page>
  )
}
