#!/bin/sh
# Cargo of the stand-in Rust image. Instead of compiling, it reports the checkout's extension.
set -eu
if [ "$1" != rustc ]; then
    exec /stand-in/toolchain/bin/cargo "$@"
fi
package=$(/stand-in/toolchain/bin/cargo pkgid --manifest-path core/Cargo.toml)
printf '{"reason": "compiler-artifact", "package_id": "%s", ' "$package"
printf '"target": {"kind": ["cdylib"]}, "filenames": ["/stand-in/core.so"]}\n'
