/**
 * The labels that dashboards for Consul expect on the metrics of an Envoy, as regexes for the names of clusters and filters. Envoy takes the second group of
 * each as the value, and removes the first from the name of the metric.
 */

/** In a pattern, `<label>` begins the value of that label, and `</label>` ends it. */
function tagsOf(family: string, before: string, pattern: string): { tag_name: string; regex: string }[] {
  return [...pattern.matchAll(/<(\w+)>/g)].map(([, label]) => ({
    tag_name: `consul.${family}.${label}`,
    regex: `^${before}(${pattern
      .replace(`<${label}>`, '(')
      .replace(`</${label}>`, ')')
      .replaceAll(/<\/?\w+>/g, '')})`,
  }))
}

const part = '[^.~]+'
const target = String.raw`(?:[^.]*~)?<target>(?:<service_subset>${part}</service_subset>\.)?<service>${part}</service>\.<namespace>default</namespace>`
/** Only the names of a partition other than `default` have this label. */
const inPartition = String.raw`(?:${part}\.(?=${part}\.internal-v1\.))?`
const place = String.raw`\.${inPartition}${part}</target>\.<routing_type>internal|internal-v1|external|query</routing_type>\.<trust_domain>${part}</trust_domain>`
const anyService = String.raw`(?:[^.]+\.){1,2}default\.`

export const statTags = [
  ...tagsOf('destination', String.raw`cluster\.`, String.raw`<full_target>${target}${place}</full_target>\.consul\.`),
  ...tagsOf(
    'destination',
    String.raw`cluster\.`,
    String.raw`${anyService}${inPartition}<datacenter>${part}</datacenter>\.(?:internal|internal-v1|query)\.${part}\.consul\.`,
  ),
  ...tagsOf(
    'destination',
    String.raw`cluster\.`,
    String.raw`${anyService}<partition>${part}</partition>\.${part}\.internal-v1\.${part}\.consul\.`,
  ),
  ...tagsOf('destination', String.raw`cluster\.`, String.raw`${anyService}<peer>${part}</peer>\.external\.${part}\.consul\.`),
  ...tagsOf(
    'upstream',
    String.raw`(?:tcp|http)\.upstream(?:_peered)?\.`,
    String.raw`<service>${part}</service>\.<namespace>default</namespace>\.(?:default\.)?${part}\.`,
  ),
  ...tagsOf(
    'upstream',
    String.raw`(?:tcp|http)\.upstream\.`,
    String.raw`${part}\.default\.<partition>${part}</partition>\.<datacenter>${part}</datacenter>\.`,
  ),
  ...tagsOf('upstream', String.raw`(?:tcp|http)\.upstream_peered\.`, String.raw`${part}\.default\.<peer>${part}</peer>\.`),
]
