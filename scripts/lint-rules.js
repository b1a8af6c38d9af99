// The project's own rules for oxlint. .oxlintrc.json enables them.
import { stripTypeScriptTypes } from 'node:module'

// Node would print at each run of the linter that this function is experimental.
process.removeAllListeners('warning')

/** The assertions of tap that compare only the members which their second argument lists. `matchOnly` and `same` compare all members. */
const partialAssertions = new Set([
  'match',
  'notMatch',
  'matchStrict',
  'notMatchStrict',
  'has',
  'notHas',
  'hasStrict',
  'notHasStrict',
  'resolveMatch',
  'rejects',
  'throws',
])

/** Lists the empty collections in a pattern. An empty string is allowed, because tap does not search for it as a substring. */
function emptyCollections(node) {
  switch (node?.type) {
    case 'ArrayExpression':
      return node.elements.length === 0 ? [node] : node.elements.flatMap(emptyCollections)
    case 'ObjectExpression':
      return node.properties.length === 0 ? [node] : node.properties.flatMap(each => emptyCollections(each.value))
    case 'NewExpression':
      return ['Map', 'Set'].includes(node.callee.name) && node.arguments.length === 0 ? [node] : []
    case 'ConditionalExpression':
      return [node.consequent, node.alternate].flatMap(emptyCollections)
    case 'LogicalExpression':
      return emptyCollections(node.right)
    case 'TSAsExpression':
    case 'TSSatisfiesExpression':
      return emptyCollections(node.expression)
    default:
      return []
  }
}

const message =
  'An empty pattern also matches a collection that has members. Use t.strictSame, or { length: 0 } for an array. To let t.match accept any, write Array or Object.'

const noVacuousPattern = {
  create: context => ({
    CallExpression(call) {
      if (!partialAssertions.has(call.callee.property?.name)) return
      for (const node of emptyCollections(call.arguments[1])) context.report({ node, message })
    },
  }),
}

/** Unit tests run from source, and Node's type stripping rejects some code that tsc accepts. */
const strippable = {
  create: context => ({
    Program(node) {
      if (!context.filename.endsWith('.ts')) return
      try {
        stripTypeScriptTypes(context.sourceCode.text)
      } catch (error) {
        const line = /^.*:(\d+)\n/.exec(error.stack)?.[1]
        context.report({ node, message: `Node cannot strip the types of this file: ${error.message}${line ? ` (line ${line})` : ''}.` })
      }
    },
  }),
}

export default { meta: { name: 'isthmus' }, rules: { 'no-vacuous-pattern': noVacuousPattern, strippable } }
