/**
 * Variables that make glibc's malloc return freed memory. By default, it keeps an arena for each of V8's threads, and raises its thresholds
 * after the first large block is freed. Other C libraries ignore them, and a user's own values take precedence.
 */
export const mallocSettings = {
  MALLOC_ARENA_MAX: '1',
  MALLOC_MMAP_THRESHOLD_: '131072',
  MALLOC_TRIM_THRESHOLD_: '65536',
  MALLOC_TOP_PAD_: '0',
} as const
