# Other operating systems and architectures, as far as Linux can check them (docs/building.md).

job platforms
step wine --reads code_and_manual .ci/platforms.sh x86_64-pc-windows-gnu
step i686 --reads code_and_manual .ci/platforms.sh i686-unknown-linux-gnu
step macos --reads code_and_manual .ci/platforms.sh aarch64-apple-darwin
step freebsd --reads library .ci/platforms.sh x86_64-unknown-freebsd
step wasi --reads library .ci/platforms.sh wasm32-wasip1

# Each of these needs a build of its own, and rarely finds a bug that the steps above miss.
job before-release --on-request
step musl --reads code_and_manual .ci/platforms.sh x86_64-unknown-linux-musl
step aarch64 --reads code .ci/platforms.sh aarch64-unknown-linux-gnu
step s390x --reads code .ci/platforms.sh s390x-unknown-linux-gnu
