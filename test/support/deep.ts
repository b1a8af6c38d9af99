// `npm run test:deep` adds large counts, soak tests and further variants to what CI runs.

export const isDeep = process.env['ISTHMUS_DEEP'] === '1'

/** A value for tap's `skip`. */
export const onlyDeep = !isDeep && 'runs in npm run test:deep'
