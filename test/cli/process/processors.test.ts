// How many processors a process may use: what Node counts, or less where a control group limits it.
import { availableParallelism } from 'node:os'
import t from 'tap'
import { usableProcessors } from '../../../src/cli/process/processors.ts'

const unified = '30 24 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n'
const split = '31 24 0:27 FROM /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n'
const v1 = (quota: string) => ({ 'cpu.cfs_quota_us': `${quota}\n`, 'cpu.cfs_period_us': '100000\n' })

t.test('a quota limits the count', t => {
  const of = (cgroup: string, mountinfo: string, files: Parameters<typeof t.testdir>[0] & object) =>
    usableProcessors(t.testdir({ proc: { self: { cgroup, mountinfo } }, sys: { fs: { cgroup: files } } }), 8)
  t.equal(of('0::/\n', unified, { 'cpu.max': 'max 100000\n' }), 8, 'none')
  t.equal(of('0::/\n', unified, { 'cpu.max': '200000 100000\n' }), 2, 'of a container, version 2')
  t.equal(of('0::/\n', unified, { 'cpu.max': '50000 100000\n' }), 1, 'one at least')
  t.equal(of('0::/a/b\n', unified, { a: { 'cpu.max': '300000 100000\n', b: { 'cpu.max': 'max 100000\n' } } }), 3, 'of a group above')
  t.equal(
    of('4:cpu,cpuacct:/docker/1\n', split.replace('FROM', '/docker/1'), { 'cpu,cpuacct': v1('400000') }),
    4,
    'of a container, version 1',
  )
  t.equal(of('4:cpu,cpuacct:/a\n', split.replace('FROM', '/'), { 'cpu,cpuacct': { ...v1('-1'), a: v1('150000') } }), 1, 'version 1')
  t.equal(usableProcessors(t.testdir({}), 8), 8, 'no control groups')
  t.ok(usableProcessors() <= availableParallelism())
  t.end()
})
