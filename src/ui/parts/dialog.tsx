/** The modal dialog of a tab, the form inside it, and the toast after a write. The browser traps and restores the focus. */
import type { ComponentChildren, VNode } from 'preact'
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { withFieldNames, Refusal } from '../../wire/views/field-names.ts'
import { State, token, useValue } from '../live/state.ts'
import { messageOf } from '../text.ts'
import { Icon } from './icon.tsx'
import { Notice } from './status.tsx'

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
        <Notice tone="bad">{messageOf(error)}</Notice>
      </Form>,
    ),
  )
}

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
  children,
}: {
  title: string
  submit?: Action
  other?: Action | undefined
  children: ComponentChildren
}) {
  const [{ isBusy, error }, setState] = useState({ isBusy: false, error: '' })
  const form = useRef<HTMLFormElement>(null)
  useLayoutEffect(() => focusFirst(form.current!), [title])
  const run = async (action: Action | undefined) => {
    if (isBusy || !action) return
    setState({ isBusy: true, error: '' })
    try {
      await action.run()
      setState({ isBusy: false, error: '' })
    } catch (thrown) {
      setState({ isBusy: false, error: withFieldNames(messageOf(thrown), thrown instanceof Refusal ? thrown.commands : []) })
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
      <div class="form-body">{children}</div>
      <div class="form-foot">
        {error && <Notice tone="bad">{error}</Notice>}
        {other && (
          <button type="button" class={other.isDangerous ? 'other danger' : 'other'} onClick={() => run(other)}>
            {other.text}
          </button>
        )}
        <button type="button" onClick={closeDialog}>
          {submit ? 'Cancel' : 'Close'}
        </button>
        {submit && (
          <button type="submit" class={submit.isDangerous ? 'primary danger' : 'primary'} aria-disabled={isBusy}>
            {submit.text}
          </button>
        )}
      </div>
    </form>
  )
}

export function confirmDelete(what: string, consequence: string, remove: () => Promise<unknown>): void {
  const run = async () => {
    await remove()
    finish(`Deleted ${what}`)
  }
  openDialog(
    <Form title={`Delete ${what}?`} submit={{ text: 'Delete', run, isDangerous: true }}>
      <p>{consequence}</p>
    </Form>,
  )
}
