/** The frame of a page and of its sections, and placeholders for data that is loading, refused or empty. */
import type { ComponentChildren } from 'preact'
import { useLayoutEffect } from 'preact/hooks'
import type { ListedResource } from '../../wire/views/ui-views.ts'
import { signIn } from '../forms/sign-in.tsx'
import type { Loaded } from '../live/feed.ts'
import { useView } from '../live/views.ts'
import { visible } from '../text.ts'
import { Notice } from './status.tsx'

interface Section {
  title: string
  about?: ComponentChildren
  actions?: ComponentChildren
  children: ComponentChildren
}

export function Page({ title, about, actions, above = [], children }: Section & { above?: [text: string, href: string][] }) {
  const { datacenter, partition } = useView('cluster').value ?? {}
  useLayoutEffect(() => {
    document.title = [visible(title), partition, datacenter, 'isthmus'].filter(Boolean).join(' · ')
  }, [title, partition, datacenter])
  return (
    <>
      <div class="page-head">
        <div>
          {above.length > 0 && (
            <nav class="crumbs" aria-label="Breadcrumbs">
              {above.map(([text, href]) => (
                <a href={href}>
                  <bdi>{text}</bdi>
                </a>
              ))}
            </nav>
          )}
          <h1>
            <bdi>{title}</bdi>
          </h1>
          {about && <p class="about">{about}</p>}
        </div>
        <div class="actions">{actions}</div>
      </div>
      {children}
    </>
  )
}

export function Card({ title, about, actions, children }: Section) {
  return (
    <section class="card" aria-label={title}>
      <div class="card-head">
        <div>
          <h2>{title}</h2>
          {about && <p class="muted">{about}</p>}
        </div>
        {actions && <div class="actions">{actions}</div>}
      </div>
      {children}
    </section>
  )
}

export function Show<Value>({ view: { value, error }, children }: { view: Loaded<Value>; children: (value: Value) => ComponentChildren }) {
  if (error?.status === 403) {
    return (
      <Empty title="No access">
        <p>{error.text}</p>
        <button type="button" onClick={signIn}>
          Use a token
        </button>
      </Empty>
    )
  }
  if (error) return <Notice tone="bad">{error.text}</Notice>
  return value === undefined ? <p class="loading">Loading…</p> : <>{children(value)}</>
}

export function useIsPartial(resource: ListedResource): boolean {
  return useView('cluster').value?.unreadable.includes(resource) === true
}

/** Tells the user that a list may be incomplete, because the agent silently omits items that the token may not read. */
export function Unreadable({ resource, what }: { resource: ListedResource; what: string }) {
  if (!useIsPartial(resource)) return null
  return (
    <Notice tone="info">
      There may be more {what}: you see only those for which you have the permission <code>{resource}:read</code>.
    </Notice>
  )
}

export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      {children && <div>{children}</div>}
    </div>
  )
}

export function Tabs({ tabs, current, href }: { tabs: string[]; current: string; href: (tab: string) => string }) {
  return (
    <nav class="tabs" aria-label="Sections">
      {tabs.map(tab => (
        <a href={href(tab)} aria-current={tab === current ? 'page' : undefined}>
          {tab}
        </a>
      ))}
    </nav>
  )
}

/** A list of labelled values, without the empty ones. `figures` shows them large and side by side. */
export function Facts({ of, figures }: { of: Record<string, ComponentChildren>; figures?: boolean }) {
  return (
    <dl class={figures ? 'figures' : 'facts'}>
      {Object.entries(of)
        .filter(([, value]) => value)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  )
}
