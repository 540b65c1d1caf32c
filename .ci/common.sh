# shellcheck shell=bash
# What .ci/run and .ci/full share. Both source this file from the root of the checkout.
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 CI=true

step() { printf '\n== %s (%d s)\n' "$*" "$SECONDS"; }

# The lints compile the drivers before scripts/test installs what they need. Smoke runs of services need curl.
install_missing() {
    local packages=()
    command -v cc >/dev/null && command -v c++ >/dev/null && command -v make >/dev/null || packages+=(build-essential)
    command -v curl >/dev/null || packages+=(curl)
    command -v pkg-config >/dev/null && pkg-config --exists openssl || packages+=(pkg-config libssl-dev)
    install_packages "${packages[@]}"
}

install_packages() {
    if (($#)); then
        step "install $*"
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "$@" >/dev/null
    fi
}

# Makes the next build in this target directory compile all packages of the workspace, and reuse only third-party crates. Cargo compares
# modification times, so it could take the build of another checkout for a build of this one.
forget_workspace() {
    local packages
    packages=$(cargo tree --workspace --locked --depth 0 --prefix none | sed -n 's/^\([^ ]\+\) .*/--package=\1/p')
    # shellcheck disable=SC2086  # the names have no spaces
    CARGO_TARGET_DIR=$1 cargo clean --quiet --locked ${packages:?}
}
