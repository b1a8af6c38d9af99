/** fast-check with the seed of this run. Tests import it from here. */
import { configureGlobal } from 'fast-check'
import { runSeed } from './seeded.ts'

configureGlobal({ seed: runSeed })

export * from 'fast-check'
