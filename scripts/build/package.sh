#!/bin/sh
# Builds what is installed without a checkout: a .deb, a tarball, the packages for Python and JavaScript, and SHA256SUMS.
#   package.sh [DIR]   into target/package, or DIR
# PACKAGE_ARCH names the architecture, amd64 or arm64. Packages of the other one stay if they have the same version.
# HOURHAND_BIN names a binary that is built already. PACKAGE_COMPRESSION=fast is for tests, whose binary is large.
# PACKAGE_ENGINES lists files of engines to ship in place of those for JavaScript and Python. It is for tests too.
set -eu
cd "$(dirname "$0")/../.."
. scripts/build/architecture.sh
# The oldest system that the package is for is Ubuntu 22.04.
newest_glibc=2.35
deb_compression=xz gzip_level=9
[ "${PACKAGE_COMPRESSION:-}" != fast ] || deb_compression=none gzip_level=1

fail() {
    echo "package: $*" >&2
    exit 1
}
for tool in dpkg-deb gzip "${cross}objdump" "${cross}strip" ${emulator%% *}; do
    command -v "$tool" >/dev/null || fail "$tool is missing: apt-get install binutils dpkg gzip${cross:+, and run make package ARCH=$architecture}"
done

[ -n "${PACKAGE_ENGINES+set}" ] || scripts/build/engines.sh target/engines
engines=${PACKAGE_ENGINES-target/engines/*.wasm}

binary=${HOURHAND_BIN:-}
if [ -z "$binary" ] && [ -z "$cross" ]; then
    scripts/build/setup.sh profile
    scripts/build/profiled.sh
    binary=target/profiled/hourhand
elif [ -z "$binary" ]; then
    # An emulator can't hold the sandboxes of the jobs that make a profile.
    export "CARGO_TARGET_$(echo "$rust_target" | tr 'a-z-' 'A-Z_')_LINKER=${cross}gcc"
    cargo build --release --locked --package hourhand --target "$rust_target"
    binary=${CARGO_TARGET_DIR:-target}/$rust_target/release/hourhand
fi
hourhand() {
    $emulator "$binary" "$@"
}
version=$(hourhand --version) || fail "$binary doesn't run: expected a binary for $architecture"
version=$(echo "$version" | cut -d' ' -f2)
# dpkg sorts 0.7.0-rc.1 after 0.7.0, and 0.7.0~rc.1 before it. The file keeps the hyphen, because GitHub renames a file with a tilde.
deb_version=$(echo "$version" | tr - '~')
glibc=$("${cross}objdump" -T "$binary" | grep -o 'GLIBC_[0-9.]*' | cut -d_ -f2 | sort -uV | tail -1)
[ "$(printf '%s\n' "$glibc" "$newest_glibc" | sort -V | tail -1)" = "$newest_glibc" ] ||
    fail "this binary needs glibc $glibc: build it on Debian 12, whose programs run on newer systems too"
# All files get the time of the commit, so that the same binary gives the same package.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || date +%s)
export SOURCE_DATE_EPOCH

out=${1:-target/package}
mkdir -p "$out"
rm -f "$out"/*.whl "$out"/*.tgz "$out/SHA256SUMS"
find "$out" -maxdepth 1 \( -name '*.deb' -o -name '*.tar.gz' \) ! -name "hourhand_${version}_*" \
    ! -name "hourhand-$version-x86_64-*" ! -name "hourhand-$version-aarch64-*" -delete
staged=$(mktemp -d)
trap 'rm -rf "$staged"' EXIT
chmod 755 "$staged"
umask 022
scripts/build/package-clients.sh "$out"

# The tree below usr/ is the same in both.
usr=$staged/deb/usr
install -D -m 755 "$binary" "$usr/bin/hourhand"
"${cross}strip" "$usr/bin/hourhand"
# The binary writes them into usr/lib/hourhand/engines.
# shellcheck disable=SC2086 # a list of files
$emulator "$usr/bin/hourhand" __compile-engines $engines
mkdir -p "$usr/share/man/man1" "$usr/share/doc/hourhand"
hourhand man-pages "$usr/share/man/man1"
gzip -9n "$usr/share/man/man1"/*
completions() { # shell, file
    mkdir -p "$(dirname "$usr/share/$2")"
    hourhand completions "$1" >"$usr/share/$2"
}
completions bash bash-completion/completions/hourhand
completions zsh zsh/vendor-completions/_hourhand
completions fish fish/vendor_completions.d/hourhand.fish
install -m 644 README.md CHANGELOG.md LICENSE "$usr/share/doc/hourhand/"
scripts/build/notices.py "$rust_target" "$usr/share/doc/hourhand"
cp -r docs "$usr/share/doc/hourhand/"
scripts/build/copy-examples.sh "$usr/share/doc/hourhand"
scripts/build/docs.sh >/dev/null
cp -r target/manual "$usr/share/doc/hourhand/html"

name=hourhand-$version-$machine-linux
mkdir "$staged/$name"
cp -r "$usr"/* "$staged/$name/"
install -m 644 runner/packaging/hourhand.service "$staged/$name/"
tar -C "$staged" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -cf - "$name" | gzip "-${gzip_level}n" >"$out/$name.tar.gz"

mkdir -p "$usr/lib/systemd/system" "$staged/deb/DEBIAN"
sed 's#/usr/local/bin/#/usr/bin/#' runner/packaging/hourhand.service >"$usr/lib/systemd/system/hourhand.service"
mv "$usr/share/doc/hourhand/LICENSE" "$usr/share/doc/hourhand/copyright"
install -m 755 runner/packaging/debian/postinst runner/packaging/debian/prerm runner/packaging/debian/postrm "$staged/deb/DEBIAN/"
cat >"$staged/deb/DEBIAN/control" <<END
Package: hourhand
Version: $deb_version
Architecture: $architecture
Maintainer: Hourhand <hourhand@localhost>
Section: admin
Priority: optional
Depends: libc6 (>= $glibc), libgcc-s1, init-system-helpers, passwd
Recommends: ca-certificates
Installed-Size: $(du -sk "$usr" | cut -f1)
Description: delayed and scheduled jobs, each in a fresh WebAssembly sandbox
 Hourhand runs jobs on time. Copy a WebAssembly module into a directory, and
 jobs of its kind run on it. Jobs are in an embedded SQLite file or in Redis.
END
find "$staged/deb" -exec touch --no-dereference --date="@$SOURCE_DATE_EPOCH" {} +
dpkg-deb --root-owner-group "-Z$deb_compression" --build "$staged/deb" "$out/hourhand_${version}_$architecture.deb" >/dev/null
(cd "$out" && sha256sum -- *.deb *.tar.gz *.whl *.tgz >SHA256SUMS)
wc -c "$out"/*.deb "$out"/*.tar.gz "$out"/*.whl "$out"/*.tgz "$out/SHA256SUMS" | awk '$2 != "total" { print $2 "  " $1 " bytes" }'
