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
const place = String.raw`\.${part}</target>\.<routing_type>internal|external|query</routing_type>\.<trust_domain>${part}</trust_domain>`
const anyService = String.raw`(?:[^.]+\.){1,2}default\.`

export const statTags = [
  ...tagsOf('destination', String.raw`cluster\.`, String.raw`<full_target>${target}${place}</full_target>\.consul\.`),
  ...tagsOf(
    'destination',
    String.raw`cluster\.`,
    String.raw`${anyService}<datacenter>${part}</datacenter>\.(?:internal|query)\.${part}\.consul\.`,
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
    String.raw`${part}\.default\.<partition>default</partition>\.<datacenter>${part}</datacenter>\.`,
  ),
  ...tagsOf('upstream', String.raw`(?:tcp|http)\.upstream_peered\.`, String.raw`${part}\.default\.<peer>${part}</peer>\.`),
]
