// Derives JSON Schemas from the response types in src/wire/api, for the OpenAPI document. The agent reads the result only when that document is requested.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { API, SymbolFlags, TypeFlags } from 'typescript/sync'

export function buildApiSchemas(root, target) {
  const folder = join(root, 'src', 'wire', 'api')
  const compiler = new API({ cwd: root })
  try {
    const [{ program, checker }] = compiler.createSnapshot({ openProjects: [join(folder, 'tsconfig.json')] }).getProjects()
    const exported = program
      .getSourceFileNames()
      .filter(path => path.startsWith(`${folder}/`))
      .flatMap(path => checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(path))))
      .filter(symbol => symbol.flags & SymbolFlags.Type)
    const types = new Map(exported.map(symbol => [symbol.name, checker.getDeclaredTypeOfSymbol(symbol)]))
    const writer = new SchemaWriter(checker, types)
    const responses = {}
    for (const route of checker.getPropertiesOfType(types.get('Api')))
      responses[route.name] = writer.contentOf(checker.getTypeOfSymbol(route))
    writeFileSync(target, JSON.stringify({ responses, schemas: writer.schemas }))
  } finally {
    compiler.close()
  }
}

const alternativesOf = type => (type.isUnionType() ? type.getTypes() : [type])
const isAbsent = type => (type.flags & (TypeFlags.Undefined | TypeFlags.Never)) !== 0

class SchemaWriter {
  /** The schemas of named and recursive types, by name. */
  schemas = {}
  #checker
  /** The names of types, by type ID. */
  #names
  /** The IDs of the types whose schemas are being written. */
  #open = new Set()

  constructor(checker, namedTypes) {
    this.#checker = checker
    this.#names = new Map([...namedTypes].map(([name, type]) => [type.id, name]))
  }

  /** Returns OpenAPI's `content` for a route's declaration, or null if the route always fails. */
  contentOf(declaration) {
    const [response, media] = ['response', 'content'].map(name => {
      const member = this.#checker.getPropertyOfType(declaration, name)
      return member && this.#checker.getTypeOfSymbol(member)
    })
    if (response && response.flags & TypeFlags.Never) return null
    const content = Object.fromEntries(media ? alternativesOf(media).map(each => [each.value, {}]) : [])
    return response && !isAbsent(response) ? { 'application/json': { schema: this.#schemaOf(response) }, ...content } : content
  }

  #schemaOf(type) {
    if (this.#open.has(type.id) && !this.#names.has(type.id)) this.#names.set(type.id, `Recursive${this.#names.size}`)
    if (!this.#open.has(type.id) && !this.schemas[this.#nameOf(type)]) {
      this.#open.add(type.id)
      const schema = this.#write(type)
      this.#open.delete(type.id)
      if (!this.#names.has(type.id)) return schema
      this.schemas[this.#names.get(type.id)] = schema
    }
    return { $ref: `#/components/schemas/${this.#names.get(type.id)}` }
  }

  /** An interface from outside src/wire/api keeps its name, unless another type has it. */
  #nameOf(type) {
    const name = type.isClassOrInterface() && type.getSymbol().name
    if (name && !this.#names.has(type.id) && ![...this.#names.values()].includes(name)) this.#names.set(type.id, name)
    return this.#names.get(type.id)
  }

  #write(type) {
    const { flags } = type
    if (type.isErrorType()) throw new Error('a response type in src/wire/api does not compile; npm run types names the line')
    if (flags & (TypeFlags.Any | TypeFlags.Unknown)) return {}
    if (isAbsent(type)) return false
    if (flags & TypeFlags.Null) return { type: 'null' }
    if (flags & TypeFlags.Boolean) return { type: 'boolean' }
    if (type.isLiteralType()) return { enum: [type.value] }
    if (flags & TypeFlags.StringLike) return { type: 'string' }
    if (flags & TypeFlags.Number) return { type: 'number' }
    if (flags & TypeFlags.NonPrimitive) return { type: 'object' }
    if (type.isUnionType()) return this.#union(type.getTypes().filter(each => !isAbsent(each)))
    if (this.#checker.isArrayLikeType(type)) return { type: 'array', items: this.#union(this.#checker.getTypeArguments(type)) }
    if (type.isObjectType() || type.isIntersectionType()) return this.#object(type)
    throw new Error(`the type ${this.#checker.typeToString(type)} in a response of src/wire/api has no JSON Schema`)
  }

  #union(types) {
    const values = types.filter(each => each.isLiteralType()).map(each => each.value)
    const isBoolean = values.includes(true) && values.includes(false)
    const listed = values.filter(each => !isBoolean || typeof each !== 'boolean')
    const anyOf = [
      ...(isBoolean ? [{ type: 'boolean' }] : []),
      ...(listed.length > 0 ? [{ enum: listed }] : []),
      ...types.filter(each => !each.isLiteralType()).map(each => this.#schemaOf(each)),
    ]
    return anyOf.length > 1 ? { anyOf } : (anyOf[0] ?? false)
  }

  #object(type) {
    const [properties, required] = [{}, []]
    for (const member of this.#checker.getPropertiesOfType(type)) {
      const value = this.#checker.getTypeOfSymbol(member)
      properties[member.name] = this.#schemaOf(value)
      // JSON omits a member whose value is undefined.
      if (!(member.flags & SymbolFlags.Optional) && !alternativesOf(value).some(isAbsent)) required.push(member.name)
    }
    const [index] = this.#checker.getIndexInfosOfType(type)
    return {
      type: 'object',
      ...(Object.keys(properties).length > 0 && { properties }),
      ...(required.length > 0 && { required }),
      ...(index && { additionalProperties: this.#schemaOf(index.valueType) }),
    }
  }
}
