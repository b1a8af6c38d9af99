/** Fields for rules about HTTP requests: permissions with paths, methods and headers, and JWT requirements. */
import { headerTests, pathTests, type HeaderMatch, type HttpMatch, type Jwt, type Permission } from '../entries.ts'
import { useView } from '../live/views.ts'
import { Check, Field, ListField, Select } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'

const usualMethods = ['GET', 'HEAD', 'POST', 'PUT', 'PATCH', 'DELETE', 'OPTIONS']
export const blankPermission: Permission = { Action: 'allow', HTTP: { PathPrefix: '/' } }
const unlessEmpty = <Item,>(items: Item[]) => (items.length > 0 ? items : undefined)

export function PermissionsField({ permissions, onChange }: { permissions: Permission[]; onChange: (permissions: Permission[]) => void }) {
  return (
    <>
      <p class="hint">The first permission that matches a request decides. If none matches, the default applies.</p>
      <ListField name="permission" isOrdered items={permissions} onChange={onChange} blank={blankPermission}>
        {(permission, change) => <PermissionFields permission={permission} change={change} />}
      </ListField>
    </>
  )
}

function PermissionFields({
  permission: { Action, HTTP = {}, JWT },
  change,
}: {
  permission: Permission
  change: (members: Partial<Permission>) => void
}) {
  const match = (members: HttpMatch) => change({ HTTP: { ...HTTP, ...members } })
  const test = pathTests.find(each => HTTP[each] !== undefined) ?? 'PathPrefix'
  const methods = HTTP.Methods ?? []
  return (
    <>
      <div class="fields">
        <Select
          label="Action"
          value={Action}
          onChange={next => change({ Action: next })}
          options={[
            ['allow', 'Allow'],
            ['deny', 'Deny'],
          ]}
        />
        <Select
          label="If the path"
          value={test}
          onChange={next => match({ [test]: undefined, [next]: HTTP[test] ?? '' })}
          options={[
            ['PathPrefix', 'begins with'],
            ['PathExact', 'is'],
            ['PathRegex', 'matches the regex'],
          ]}
        />
        <Field label="Path" trims value={HTTP[test]} onChange={path => match({ [test]: path })} />
      </div>
      <fieldset class="checks">
        <legend>Only these methods</legend>
        {[...new Set([...usualMethods, ...methods])].map(method => (
          <Check
            checked={methods.includes(method)}
            onChange={is => match({ Methods: unlessEmpty(is ? [...methods, method] : methods.filter(each => each !== method)) })}
          >
            {method}
          </Check>
        ))}
      </fieldset>
      <div class="optional">
        <ListField<HeaderMatch>
          name="header"
          items={HTTP.Header}
          onChange={items => match({ Header: unlessEmpty(items) })}
          blank={{ Name: '', Exact: '' }}
        >
          {(header, changeHeader) => <HeaderFields header={header} change={changeHeader} />}
        </ListField>
        <JwtField jwt={JWT} onChange={jwt => change({ JWT: jwt })} />
      </div>
    </>
  )
}

function HeaderFields({ header, change }: { header: HeaderMatch; change: (members: Partial<HeaderMatch>) => void }) {
  const test = headerTests.find(each => header[each] !== undefined)
  const value = (test && header[test]) ?? ''
  return (
    <>
      <div class="fields">
        <Field label="Header name" trims required value={header.Name} onChange={Name => change({ Name })} />
        <Select
          label="Test"
          value={test ?? 'Present'}
          onChange={next => change({ [test ?? 'Present']: undefined, [next]: next === 'Present' || value })}
          options={[
            ['Exact', 'is'],
            ['Prefix', 'begins with'],
            ['Suffix', 'ends with'],
            ['Contains', 'contains'],
            ['Regex', 'matches the regex'],
            ['Present', 'is present'],
          ]}
        />
        {test && <Field label="Header value" required value={value} onChange={next => change({ [test]: next })} />}
      </div>
      <Check checked={header.Invert === true} onChange={is => change({ Invert: is || undefined })}>
        Invert the test
      </Check>
      <Check checked={header.IgnoreCase === true} onChange={is => change({ IgnoreCase: is || undefined })}>
        Ignore the case of the value
      </Check>
    </>
  )
}

export function JwtField({ jwt, onChange }: { jwt: Jwt | undefined; onChange: (jwt: Jwt | undefined) => void }) {
  const providers = useView('entries', { kind: 'jwt-provider' }).value?.map(each => each.Name)
  const hint = providers?.length === 0 && 'There is none yet. Add a jwt-provider under Config entries.'
  return (
    <ListField
      name="JWT provider"
      items={jwt?.Providers}
      onChange={items => onChange(unlessEmpty(items) && { ...jwt, Providers: items })}
      blank={{ Name: providers?.[0] ?? '' }}
    >
      {(provider, change) => (
        <>
          <Field
            label="Provider"
            trims
            required
            suggestions={providers}
            hint={hint}
            value={provider.Name}
            onChange={Name => change({ Name })}
          />
          <ListField
            name="claim"
            items={provider.VerifyClaims}
            onChange={items => change({ VerifyClaims: unlessEmpty(items) })}
            blank={{ Path: [], Value: '' }}
          >
            {(claim, changeClaim) => (
              <div class="fields">
                <Field
                  label="Claim"
                  required
                  hint="Spaces separate nested names."
                  value={claim.Path.join(' ')}
                  onChange={path => changeClaim({ Path: path.split(' ') })}
                />
                <Field label="Claim value" required value={claim.Value} onChange={Value => changeClaim({ Value })} />
              </div>
            )}
          </ListField>
        </>
      )}
    </ListField>
  )
}

/** Offers to set the service's protocol to http, which rules about requests need. It is shown only for a TCP service. */
export function ProtocolCheck({ service, ...check }: { service: string; checked: boolean; onChange: (checked: boolean) => void }) {
  const compiled = useView('chain', { name: service }).value
  if (!compiled?.ok || compiled.chain.protocol !== 'tcp') return null
  return (
    <Notice tone="warn">
      <p>
        <bdi>{service}</bdi> has the protocol tcp, so its proxies do not see requests.
      </p>
      <Check {...check}>Set its protocol to http</Check>
    </Notice>
  )
}
