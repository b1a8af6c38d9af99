/** Offers a change only to a token that may write its kind of resource. The agent still authorizes each write by name. */
import type { ButtonHTMLAttributes } from 'preact'
import type { WrittenResource } from '../../wire/views/ui-views.ts'
import { useView } from '../live/views.ts'

export function useMayWrite(resource: WrittenResource | undefined): boolean {
  const { value, error } = useView('cluster')
  return !resource || (value ? !value.unwritable.includes(resource) : error !== undefined)
}

export function WriteButton({ needs, ...button }: ButtonHTMLAttributes<HTMLButtonElement> & { needs: WrittenResource }) {
  return useMayWrite(needs) ? <button type="button" {...button} /> : null
}
