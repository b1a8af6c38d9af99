/** The types of the JSON that shape.ts writes and reads for a zod schema. They must follow the rules of its codecs. */
import type * as z from 'zod'
import type { Acronym, WithMeta } from './shape.ts'

/** The JSON that `encode` writes. */
export type Wire<Schema> = Form<Schema, 'written'>

/** The JSON that `decode` accepts, with each key in the spelling that `encode` uses. */
export type WireInput<Schema> = Form<Schema, 'read'>

type Direction = 'written' | 'read'
type Is<Definition> = { _zod: { def: Definition } }

type Form<S, D extends Direction> =
  S extends WithMeta<{ duration: infer Print }>
    ? Duration<Print, D>
    : S extends Is<{ type: 'object'; shape: infer Shape }>
      ? Members<Shape, D>
      : S extends Is<{ type: 'array'; element: infer Element }>
        ? List<Form<Element, D>, D>
        : S extends Is<{ type: 'record'; valueType: infer Value }>
          ? { [key: string]: Form<Value, D> }
          : S extends Is<{ type: infer Wrapper; innerType: infer Inner }>
            ? Form<Inner, D> | NullIn<Wrapper, D>
            : S extends Is<{ getter: () => infer Inner } | { in: infer Inner }>
              ? Form<Inner, D>
              : z.output<S>

type Duration<Print, D> = D extends 'read' ? string | number : Print extends 'text' ? string : number
type List<Element, D> = D extends 'read' ? readonly Element[] : Element[]
/** In a request, null stands for an absent member. */
type NullIn<Wrapper, D> = Wrapper extends 'nullable' ? null : D extends 'read' ? null : never

type Members<Shape, D extends Direction> = Flat<
  { -readonly [Key in keyof Shape as IsOptional<Shape[Key], D> extends true ? never : NameOf<Key, Shape[Key]>]: Form<Shape[Key], D> } & {
    -readonly [Key in keyof Shape as IsOptional<Shape[Key], D> extends true ? NameOf<Key, Shape[Key]> : never]?: Form<Shape[Key], D>
  }
>

type Flat<T> = { [Key in keyof T]: T[Key] }

type IsOptional<S, D> =
  S extends Is<{ type: 'optional' | (D extends 'read' ? 'default' | 'prefault' : never) }>
    ? true
    : S extends Is<{ type: 'nullable' | 'readonly'; innerType: infer Inner } | { in: infer Inner }>
      ? IsOptional<Inner, D>
      : false

type NameOf<Key, S> =
  S extends WithMeta<{ internal: true }>
    ? never
    : S extends WithMeta<{ wire: infer Name extends string }>
      ? Name
      : S extends Is<{ innerType: infer Inner }>
        ? NameOf<Key, Inner>
        : WireName<Key & string>

/** The type of `wireName(key)`. `Word` collects the letters before the next upper-case one. */
type WireName<Rest extends string, Word extends string = ''> = Rest extends `${infer Letter}${infer Tail}`
  ? Letter extends Lowercase<Letter>
    ? WireName<Tail, `${Word}${Letter}`>
    : `${WireWord<Word>}${WireName<Tail, Letter>}`
  : WireWord<Word>

type WireWord<Word extends string> = Lowercase<Word> extends Acronym ? Uppercase<Word> : Capitalize<Word>
