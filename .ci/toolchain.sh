# Sourced by .ci/platforms.sh. `use_target TARGET` sets up the current shell to build for TARGET. It
# also sets `runner` to the command that runs the programs, and `suffix` to the end of their names.
#
# The standard library is the one that `rustup target add` has installed. Without that, it is built
# from source into $TOOLCHAINS, which takes about a minute. Only that build uses unstable Rust.

mkdir -p "${TOOLCHAINS:=${CARGO_TARGET_DIR:-target}/toolchains}"
TOOLCHAINS=$(realpath "$TOOLCHAINS")

use_target() {
    local target=$1
    local arch=${target%%-*}
    local prefix
    prefix=CARGO_TARGET_$(tr a-z- A-Z_ <<<"$target")
    runner=()
    suffix=
    case $target in
    x86_64-pc-windows-gnu)
        need_packages gcc-mingw-w64-x86-64-win32 wine wine64
        use_wine
        runner=(wine)
        suffix=.exe
        ;;
    aarch64-unknown-linux-gnu | s390x-unknown-linux-gnu)
        need_packages "gcc-$arch-linux-gnu" "libc6-dev-${arch/aarch64/arm64}-cross" qemu-user
        export "${prefix}_LINKER=$arch-linux-gnu-gcc"
        runner=("qemu-$arch" -L "/usr/$arch-linux-gnu")
        ;;
    i686-unknown-linux-gnu)
        need_packages gcc-i686-linux-gnu libc6-dev-i386-cross libc6-i386 lib32gcc-s1
        export "${prefix}_LINKER=i686-linux-gnu-gcc"
        ;;
    x86_64-unknown-linux-musl) need_packages musl-tools ;;
    esac
    [ ${#runner[@]} -eq 0 ] || export "${prefix}_RUNNER=${runner[*]}"

    [ ! -d "$(rustc --print target-libdir --target "$target")" ] || return 0
    local sysroot
    sysroot=$TOOLCHAINS/sysroot-$(rust_version)
    [ -d "$sysroot/lib/rustlib/$target" ] || build_std "$target" "$sysroot/lib/rustlib/$target"
    export "${prefix}_RUSTFLAGS=--sysroot=$sysroot"
}

need_packages() {
    dpkg -s "$@" >/dev/null 2>&1 || missing "Debian packages" "apt-get install $*"
}

rust_version() {
    rustc --version | cut -d' ' -f2
}

use_wine() {
    export WINEPREFIX=$TOOLCHAINS/wine WINEDEBUG=-all LC_ALL=C.UTF-8
    export WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
    if [ ! -e "$WINEPREFIX/system.reg" ]; then
        wine wineboot --init
        wineserver --wait
    fi
    # The standard library imports ProcessPrng, which Wine 8.0 lacks. RtlGenRandom does the same.
    local library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    [ -e "$library" ] || x86_64-w64-mingw32-gcc -shared -o "$library" -x c - -ladvapi32 <<'END'
#include <windows.h>
#include <ntsecapi.h>
__declspec(dllexport) BOOL WINAPI ProcessPrng(BYTE *data, SIZE_T size) {
    return size <= MAXDWORD && RtlGenRandom(data, (ULONG)size);
}
END
}

# build_std TARGET DESTINATION
build_std() {
    local target=$1 destination=$2
    local package
    package=$TOOLCHAINS/rust-src-$(rust_version)
    if [ ! -d "$package" ]; then
        command -v micromamba >/dev/null ||
            missing "the standard library for $target" "rustup target add $target"
        micromamba create -q -y -p "$package" -c conda-forge --no-deps "rust-src=$(rust_version)"
    fi
    local source=$package/lib/rustlib/src/rust
    # The shared library would need a linker for every target.
    sed -i 's/^crate-type = .*/crate-type = ["rlib"]/' "$source/library/std/Cargo.toml"

    local command=build
    local flags="-Zforce-unstable-if-unmarked -Cdebuginfo=0 -Cdebug-assertions=off --cap-lints=warn"
    case $target in
    *-windows-*) flags+=" -Copt-level=1" ;;
    *-linux-*) ;;
    wasm32-*) flags+=" -Cpanic=abort" ;;
    *) command=check ;;
    esac
    local build=$TOOLCHAINS/build-$target
    CARGO_INCREMENTAL=0 RUSTC_BOOTSTRAP=1 RUSTFLAGS=$flags cargo "$command" --quiet --locked \
        --manifest-path "$source/library/sysroot/Cargo.toml" --target "$target" --target-dir "$build"

    mkdir -p "$build/result/lib/self-contained"
    (
        cd "$build/result/lib"
        find "$build/$target/debug/deps" -name 'lib*.r[lm]*' -exec cp -t . {} +
        add_startup_files "$target" "$source"
    )
    mkdir -p "$(dirname "$destination")"
    mv "$build/result" "$destination"
    rm -r "$build"
}

# add_startup_files TARGET SOURCE: writes what rustc passes to the linker besides the crates.
add_startup_files() {
    local target=$1 source=$2 object
    case $target in
    *-windows-gnu)
        for object in rsbegin rsend; do
            RUSTC_BOOTSTRAP=1 rustc --target "$target" --emit=obj -o "$object.o" \
                "$source/library/rtstartup/$object.rs"
        done
        ;;
    *-musl)
        cd self-contained
        cp /usr/lib/x86_64-linux-musl/{libc.a,*crt*.o} "$(gcc -print-file-name=)"crt{begin,end}{,S}.o .
        local unwind=$source/src/llvm-project/libunwind
        local options=(-c -O1 -fPIC -funwind-tables -U_FORTIFY_SOURCE -DNDEBUG
            -D_LIBUNWIND_IS_NATIVE_ONLY "-I$unwind/include")
        musl-gcc "${options[@]}" -fno-exceptions -fno-rtti "$unwind/src/libunwind.cpp"
        musl-gcc "${options[@]}" -fexceptions "$unwind"/src/Unwind{Level1*.c,Registers*.S}
        ar rcs libunwind.a libunwind.o Unwind*.o
        ;;
    esac
}
