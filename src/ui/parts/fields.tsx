/** Labelled fields of forms. */
import type { ComponentChildren } from 'preact'
import { useId, useRef, useState } from 'preact/hooks'
import { partitions, useOwnPartition } from '../live/partitions.ts'
import { useValue } from '../live/state.ts'
import { useView } from '../live/views.ts'
import { isEdgeKind, nameText, visible } from '../text.ts'
import { Icon } from './icon.tsx'

const maxSuggestions = 30

interface Props {
  label: string
  value: string | undefined
  onChange: (value: string) => void
  hint?: ComponentChildren
  placeholder?: string
  required?: boolean
  disabled?: boolean
}

interface FieldProps extends Props {
  /** If set, the field is a text area with this many rows. */
  rows?: number
  isSecret?: boolean
  /** If true, leading and trailing whitespace is removed from the value. */
  trims?: boolean
  suggestions?: readonly string[] | undefined
}

export function Field({ label, value = '', onChange, hint, rows, isSecret, trims, suggestions, ...rest }: FieldProps) {
  const id = useId()
  const [typed, setTyped] = useState(value)
  const note = visible(value) === value ? hint : 'This text contains invisible characters. They are kept.'
  const common = {
    ...rest,
    id,
    // Keep displaying a trailing space that the value omits, because the user may type more after it.
    value: trims && typed.trim() === value ? typed : value,
    spellcheck: false,
    autocomplete: 'off',
    autocapitalize: 'off' as const,
    'aria-describedby': note ? `${id}-hint` : undefined,
    onInput: ({ currentTarget: { value: text } }: { currentTarget: { value: string } }) => {
      setTyped(text)
      onChange(trims ? text.trim() : text)
    },
  }
  const matching = suggestions?.filter(each => each.toLowerCase().includes(value.toLowerCase())).slice(0, maxSuggestions)
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {rows ? (
        <textarea {...common} rows={rows} />
      ) : isSecret ? (
        <input {...common} type="password" />
      ) : (
        <input {...common} type="text" list={matching && `${id}-list`} />
      )}
      {matching && (
        <datalist id={`${id}-list`}>
          {matching.map(each => (
            <option value={each} />
          ))}
        </datalist>
      )}
      {note && (
        <p id={`${id}-hint`} class="hint">
          {note}
        </p>
      )}
    </div>
  )
}

/**
 * A text field that suggests the services of `peer`, or of this cluster if `peer` is empty. If `peer` is undefined, it suggests all
 * services, with imported ones as `SERVICE@PEER`. `withEdges` adds ingress and API gateways.
 */
export function ServiceField({ peer, withEdges, ...props }: Props & { peer?: string; withEdges?: boolean }) {
  const fits = (kind: string) => !kind.endsWith('gateway') || (withEdges && isEdgeKind(kind))
  const services = (useView('services').value ?? []).filter(each => fits(each.kind) && each.service !== 'consul')
  const names =
    peer === undefined ? services.map(nameText) : services.filter(each => each.peer === peer && !each.partition).map(each => each.service)
  return <Field {...props} trims suggestions={names} />
}

type Options = readonly (readonly [value: string, text: string])[]

export function Select({ label, value = '', onChange, options, required, disabled }: Props & { options: Options }) {
  const id = useId()
  const all = options.some(([each]) => each === value) ? options : [[value, value] as const, ...options]
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <select id={id} value={value} required={required} disabled={disabled} onChange={event => onChange(event.currentTarget.value)}>
        {all.map(([each, text]) => (
          <option key={each} value={each}>
            {text}
          </option>
        ))}
      </select>
    </div>
  )
}

/** Selects a peer or, unless `required` is set, this cluster. If the token may not list peers, the user types the name instead. */
export function PeerField(props: Props) {
  const { value: peers = [], error } = useView('peers')
  if (error) return <Field {...props} trims placeholder={props.required ? '' : 'This cluster'} />
  return (
    <Select {...props} options={[['', props.required ? 'Choose a peer' : 'This cluster'], ...peers.map(({ id }) => [id, id] as const)]} />
  )
}

/** A field for another partition, hidden in a cluster that has none. It is free text, because a partition's token cannot list the others. */
export function PartitionField(props: Props) {
  const [own, all] = [useOwnPartition(), useValue(partitions)]
  const others = all.filter(each => each !== own)
  if (own === 'default' && others.length === 0 && !props.value) return null
  return <Field placeholder="This partition" {...props} trims suggestions={others} onChange={text => props.onChange(text.toLowerCase())} />
}

/** Selects a sameness group. The field is hidden if there is none. */
export function GroupField(props: Props) {
  const groups = useView('entries', { kind: 'sameness-group' }).value ?? []
  if (groups.length === 0 && !props.value) return null
  return <Select {...props} options={[['', 'None'], ...groups.map(({ Name }) => [Name, Name] as const)]} />
}

export function Choice({ label, value, onChange, options }: Props & { options: Options }) {
  const name = useId()
  return (
    <fieldset class="choice">
      <legend>{label}</legend>
      {options.map(([each, text]) => (
        <label>
          <input type="radio" name={name} checked={each === value} onChange={() => onChange(each)} />
          {text}
        </label>
      ))}
    </fieldset>
  )
}

export function Check({
  checked,
  onChange,
  children,
}: {
  checked: boolean
  onChange: (checked: boolean) => void
  children: ComponentChildren
}) {
  return (
    <label class="check">
      <input type="checkbox" checked={checked} onChange={event => onChange(event.currentTarget.checked)} />
      <span>{children}</span>
    </label>
  )
}

interface ListProps<Item> {
  /** The noun for one item, used in labels such as "Add header". */
  name: string
  items: readonly Item[] | undefined
  onChange: (items: Item[]) => void
  blank: Item
  isOrdered?: boolean
  /** Renders one item. `change` merges the given fields into the item. */
  children: (item: Item, change: (members: Partial<Item>) => void) => ComponentChildren
}

export function ListField<Item>({ name, items = [], onChange, blank, isOrdered, children }: ListProps<Item>) {
  const add = useRef<HTMLButtonElement>(null)
  const remove = (i: number) => {
    onChange(items.toSpliced(i, 1))
    add.current!.focus()
  }
  return (
    <div class="list-field">
      {items.map((item, i) => (
        <fieldset class="item">
          <legend>
            {name} {i + 1}
          </legend>
          <div class="item-buttons">
            {isOrdered && i > 0 && (
              <button
                type="button"
                class="quiet"
                aria-label={`Move ${name} ${i + 1} up`}
                onClick={() => onChange(items.toSpliced(i - 1, 2, item, items[i - 1]!))}
              >
                <Icon name="up" />
              </button>
            )}
            <button type="button" class="quiet" aria-label={`Remove ${name} ${i + 1}`} onClick={() => remove(i)}>
              <Icon name="close" />
            </button>
          </div>
          {children(item, members => onChange(items.with(i, { ...item, ...members })))}
        </fieldset>
      ))}
      <button ref={add} type="button" class="small" onClick={() => onChange([...items, blank])}>
        Add {name}
      </button>
    </div>
  )
}

/** A read-only field with a Copy button, for a secret that the user needs elsewhere. */
export function CopyField({ label, value, rows }: { label: string; value: string; rows: number }) {
  const id = useId()
  const area = useRef<HTMLTextAreaElement>(null)
  const [said, setSaid] = useState('')
  const copy = () => {
    area.current!.select()
    // `navigator.clipboard` does not exist on pages served over plain HTTP.
    setSaid(document.execCommand('copy') ? 'Copied' : 'The text is selected: copy it with the keyboard')
  }
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <textarea id={id} ref={area} readOnly rows={rows} value={value} />
      <div class="actions">
        <button type="button" class="primary" onClick={copy}>
          Copy
        </button>
        <span class="muted" role="status">
          {said}
        </span>
      </div>
    </div>
  )
}
