// Packs an assembled directory as an archive, a .deb or an .rpm. All use xz, which the tools of RHEL 8 and Debian 10 can read.
// A build has the `directory`, which is named isthmus, its `version`, `isTestBuild`, the xz `level`, and the folders `work` and `output`.
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { manifest, run } from './checkout.js'
import { systemLibraries } from './glibc.js'
import { architecture } from './inputs.js'

const hooks = readFileSync(join(import.meta.dirname, 'hooks.sh'), 'utf8')
/** Where the .deb installs the files of the folder debian. */
const debianFiles = {
  copyright: '/usr/share/doc/isthmus/copyright',
  'lintian-overrides': '/usr/share/lintian/overrides/isthmus',
  'needrestart.conf': '/etc/needrestart/conf.d/isthmus.conf',
}
const description = 'A service mesh for sharing services between clusters. It includes its own Node.'

/** Both package managers sort a tilde before the final version, and a test build before the release. */
function labelsOf({ version, isTestBuild }) {
  return {
    version: version.replaceAll('-', '~'),
    revision: isTestBuild ? '0.test' : '1',
    summary: `Share services between clusters${isTestBuild ? ' (test build, not for production)' : ''}`,
  }
}

/** Lays out the files as they are installed, and returns the paths that the package owns. */
function layOut(tree, directory, ownLinks) {
  cpSync(directory, join(tree, 'opt/isthmus'), { recursive: true, verbatimSymlinks: true })
  const links = {
    '/usr/bin/isthmus': 'bin/isthmus',
    '/usr/share/bash-completion/completions/isthmus': 'completions/isthmus.bash',
    ...ownLinks,
  }
  for (const [path, target] of Object.entries(links)) {
    mkdirSync(join(tree, dirname(path)), { recursive: true })
    symlinkSync(`/opt/isthmus/${target}`, join(tree, path))
  }
  return ['/opt/isthmus', ...Object.keys(links)]
}

/** Also writes the CycloneDX list beside the archive. */
export function packArchive({ directory, version, isTestBuild, level, output }) {
  const name = join(output, `isthmus-${version}${isTestBuild ? '-test' : ''}-linux-${process.arch}`)
  const flags = ['--owner=0', '--group=0', '--sort=name', `--use-compress-program=xz -T0 -${level}`]
  run('tar', [...flags, '-cf', `${name}.tar.xz`, '-C', dirname(directory), 'isthmus'])
  cpSync(join(directory, 'dist/bin/sbom.cdx.json'), `${name}.cdx.json`)
}

export function packDeb(build) {
  const { version, revision, summary } = labelsOf(build)
  const tree = join(build.work, 'deb')
  layOut(tree, build.directory, { '/usr/share/zsh/vendor-completions/_isthmus': 'completions/_isthmus' })
  for (const [name, path] of Object.entries(debianFiles)) {
    mkdirSync(join(tree, dirname(path)), { recursive: true })
    writeFileSync(join(tree, path), readFileSync(join(import.meta.dirname, 'debian', name)))
  }
  const checksums = run('sh', ['-c', 'find opt usr -type f -print0 | sort -z | xargs -0 md5sum'], { cwd: tree })
  const control = `Package: isthmus
Version: ${version}-${revision}
Architecture: ${architecture.deb}
Maintainer: The isthmus maintainers <${process.env.DEBEMAIL ?? 'no-address@isthmus.invalid'}>
Section: net
Priority: optional
Installed-Size: ${parseInt(run('du', ['-sk', tree]), 10)}
Depends: libc6 (>= 2.28), ${Object.values(systemLibraries).join(', ')}, passwd
Suggests: iproute2, nftables
Description: ${summary}
 ${description}
`
  const write = (name, text, mode) => writeFileSync(join(tree, 'DEBIAN', name), text, { mode })
  mkdirSync(join(tree, 'DEBIAN'))
  write('control', control, 0o644)
  write('md5sums', `${checksums.trim()}\n`, 0o644)
  write('conffiles', `${debianFiles['needrestart.conf']}\n`, 0o644)
  write('postinst', `${hooks}\n[ "$1" != configure ] || after_install 'dpkg --configure isthmus'\n`, 0o755)
  write('prerm', `${hooks}\nbefore_remove "$1"\n`, 0o755)
  run('dpkg-deb', ['--root-owner-group', '-Zxz', `-z${build.level}`, '--build', tree, build.output])
}

export function packRpm(build) {
  const { version, revision, summary } = labelsOf(build)
  const top = join(build.work, 'rpm')
  const paths = layOut(join(top, 'tree'), build.directory, { '/usr/share/zsh/site-functions/_isthmus': 'completions/_isthmus' })
  const script = hooks.replaceAll('%', '%%')
  const libraries = Object.keys(systemLibraries).map(name => `${name}()(64bit)`)
  const spec = `Name: isthmus
Version: ${version}
Release: ${revision}
Summary: ${summary}
License: ${manifest.license}
AutoReqProv: no
Requires: libc.so.6(GLIBC_2.28)(64bit), ${libraries.join(', ')}, /usr/sbin/useradd
%description
${description}
%install
cp -a "%{_topdir}/tree/." "%{buildroot}"
%post
${script}
after_install 'isthmus up'
%preun
${script}
before_remove "$1"
%files
${paths.join('\n')}
`
  const macros = {
    _topdir: top,
    _dbpath: join(top, 'db'),
    _rpmdir: build.output,
    _rpmfilename: `isthmus-${version}-${revision}.${architecture.gnu}.rpm`,
    _buildhost: 'localhost',
    _binary_payload: `w${build.level}T.xzdio`,
    // This is SHA-256. A host in FIPS mode refuses MD5.
    _binary_filedigest_algorithm: 8,
    // The links would conflict with those of any other package that contains the same Node.
    _build_id_links: 'none',
    // rpmbuild would otherwise strip the verified Node.
    __os_install_post: '%{nil}',
  }
  writeFileSync(join(top, 'isthmus.spec'), spec)
  run('rpmbuild', ['-bb', ...Object.entries(macros).map(([name, value]) => `--define=${name} ${value}`), join(top, 'isthmus.spec')])
}
