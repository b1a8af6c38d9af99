/** The modal dialog of a tab, the form inside it, and the toast after a write. The browser traps and restores the focus. */
import { cloneElement, type ComponentChildren, type VNode } from 'preact'
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { withFieldNames, Refusal } from '../../wire/views/field-names.ts'
import type { WrittenResource } from '../../wire/views/ui-views.ts'
import { State, token, useValue } from '../live/state.ts'
import { messageOf } from '../text.ts'
import { DiffLines } from './diff-lines.tsx'
import { Icon } from './icon.tsx'
import { Notice } from './status.tsx'
import { useMayWrite } from './write-button.tsx'

const toastMs = 5000
const content = new State<VNode | undefined>(undefined)
const toast = new State({ text: '' })

export const openDialog = (form: VNode) => content.set(form)
export const closeDialog = () => content.set(undefined)
addEventListener('hashchange', closeDialog)
token.listeners.add(closeDialog)

/** Opens a form that first has to read what it edits. */
export function openLoaded(load: () => Promise<VNode>): void {
  load().then(openDialog, (error: unknown) =>
    openDialog(
      <Form title="Cannot open the form">
        <Notice tone="bad">{errorText(error)}</Notice>
      </Form>,
    ),
  )
}

const errorText = (error: unknown) => withFieldNames(messageOf(error), error instanceof Refusal ? error.commands : [])

/** A way to go on after an error. With `resubmits`, the form is submitted again after `run`. */
export interface Remedy extends Action {
  resubmits?: boolean
}

/** An error that a form shows together with a diff, and with a button for each remedy. */
export class FormError extends Error {
  readonly lines: string[]
  readonly remedies: Remedy[]

  constructor(text: string, lines: string[], remedies: Remedy[] = []) {
    super(text)
    this.lines = lines
    this.remedies = remedies
  }
}

export const unchanged = 'Nothing was changed'

export function finish(text: string): void {
  closeDialog()
  toast.set({ text })
}

export function Overlays() {
  const [form, message] = [useValue(content), useValue(toast)]
  const dialog = useRef<HTMLDialogElement>(null)
  useLayoutEffect(() => {
    if (!form) return dialog.current!.close()
    dialog.current!.showModal()
    focusFirst(dialog.current!)
  }, [form])
  useEffect(() => {
    // An effect is cleaned up only after the next paint, so its timer may fire while a newer toast is shown.
    const timer = message.text ? setTimeout(() => toast.value === message && toast.set({ text: '' }), toastMs) : undefined
    return () => clearTimeout(timer)
  }, [message])
  return (
    <>
      <dialog ref={dialog} aria-labelledby="dialog-title" onClose={event => event.currentTarget.open || closeDialog()}>
        {form}
      </dialog>
      <div role="status">
        {message.text && (
          <p class="toast">
            <Icon name="good" />
            <span>{message.text}</span>
          </p>
        )}
      </div>
    </>
  )
}

function focusFirst(within: HTMLElement): void {
  const field = within.querySelector<HTMLElement>(':is(input, textarea, select):enabled:not([type=radio]:not(:checked))')
  ;(field ?? within.querySelector('h2'))?.focus()
}

export interface Action {
  text: string
  /** Runs the action. An error that it throws is shown in the form. */
  run: () => Promise<void> | void
  isDangerous?: boolean
}

export function Form({
  title,
  submit,
  other,
  needs,
  children,
}: {
  title: string
  submit?: Action
  other?: Action | undefined
  /** Without write access to this resource, the form only shows its fields. */
  needs?: WrittenResource | undefined
  children: ComponentChildren
}) {
  const [{ isBusy, error }, setState] = useState<{ isBusy: boolean; error?: unknown }>({ isBusy: false })
  const mayWrite = useMayWrite(needs)
  const form = useRef<HTMLFormElement>(null)
  useLayoutEffect(() => focusFirst(form.current!), [title])
  const run = async (action: Remedy | undefined) => {
    if (isBusy || !action || !mayWrite) return
    setState({ isBusy: true })
    try {
      await action.run()
      if (action.resubmits) await submit?.run()
      setState({ isBusy: false })
    } catch (thrown) {
      setState({ isBusy: false, error: thrown })
    }
  }
  return (
    <form
      ref={form}
      onSubmit={event => {
        event.preventDefault()
        void run(submit)
      }}
    >
      <h2 id="dialog-title" tabIndex={-1}>
        {title}
      </h2>
      <div class="form-body">
        {children}
        {error instanceof FormError && <DiffLines lines={error.lines}>The other change</DiffLines>}
      </div>
      <div class="form-foot" onClickCapture={ignoreDoubleClick}>
        {error !== undefined && <Notice tone="bad">{errorText(error)}</Notice>}
        {error instanceof FormError &&
          error.remedies.map(each => (
            <button type="button" onClick={() => run(each)}>
              {each.text}
            </button>
          ))}
        {!mayWrite && <Notice tone="info">Changes need the permission {needs}:write.</Notice>}
        {other && mayWrite && (
          <button type="button" class={other.isDangerous ? 'other danger' : 'other'} onClick={() => run(other)}>
            {other.text}
          </button>
        )}
        <button type="button" onClick={closeDialog}>
          {submit && mayWrite ? 'Cancel' : 'Close'}
        </button>
        {submit && mayWrite && (
          <button type="submit" class={submit.isDangerous ? 'primary danger' : 'primary'} aria-disabled={isBusy}>
            {submit.text}
          </button>
        )}
      </div>
    </form>
  )
}

/** The second click of a double click would land on a button of the next step, which the user has not seen. */
function ignoreDoubleClick(event: MouseEvent): void {
  if (event.detail < 2) return
  event.preventDefault()
  event.stopPropagation()
}

const pastTenses = { Delete: 'Deleted', Remove: 'Removed' }

export function confirmRemoval(verb: keyof typeof pastTenses, what: string, consequence: string, remove: () => Promise<unknown>): void {
  const run = async () => {
    await remove()
    finish(`${pastTenses[verb]} ${what}`)
  }
  openDialog(
    <Form title={`${verb} ${what}?`} submit={{ text: verb, run, isDangerous: true }}>
      <p>{consequence}</p>
    </Form>,
  )
}

/** Opens a preview that no form precedes. `again` computes it anew, as is needed after a concurrent change. */
export function openPreview(load: (again: Action) => Promise<VNode>): void {
  let count = 0
  const loaded = async (): Promise<VNode> =>
    cloneElement(await load({ text: 'Preview again', run: async () => openDialog(await loaded()) }), { key: count++ })
  openLoaded(loaded)
}
