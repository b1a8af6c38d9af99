/** Advice for API errors that must have Consul's text, which gives none. The command line prints the advice on a separate line. */

const steps: readonly [error: RegExp, next: string][] = [
  [/\(No cluster leader\)$/, 'the cluster has no leader, usually because etcd is unavailable; check the server logs'],
  [
    /^Error creating session: .*Missing node registration/,
    "a session belongs to the node of the agent, which is not in this partition's catalog; ask a client agent of the partition",
  ],
  [
    /^Error creating intention .* more than once/,
    'this intention exists; add --replace to change it, which also removes its rules for paths, if it has any',
  ],
  [
    /incompatible with L7 intentions permissions|does not permit advanced routing/,
    `set the protocol first: echo '{"Kind": "service-defaults", "Name": "SERVICE", "Protocol": "http"}' | isthmus config write -`,
  ],
  [
    /Payload does not contain a kind\/Kind key/,
    'a config entry needs Kind and Name; a file with a service is for "isthmus services register"',
  ],
  [
    /illegal base64 data at input byte \d{1,2}\)$/,
    'give the output of "isthmus peering generate-token" in the other cluster, or @FILE for a file that has it',
  ],
  [
    /peering token server name value is empty/,
    'this is not a peering token, but perhaps a join token; run "isthmus peering generate-token" in the other cluster',
  ],
  [/no mesh gateway instances are registered/, 'start "isthmus gateway --address HOST:PORT" first'],
  [
    /anonymous token lacks permission 'service:write'/,
    'create a token for the service with "isthmus acl token create --service-identity NAME"',
  ],
]

export function withNextStep(message: string): string {
  const next = steps.find(([error]) => error.test(message))?.[1]
  return next === undefined ? message : `${message}\nnext: ${next}`
}
