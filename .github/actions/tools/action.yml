name: Tools
description: Adds what the Makefile expects to a container of the image `rust`. The Makefile installs the rest.
inputs:
  packages:
    description: Node.js and Python, as packages of conda-forge
    default: nodejs=26 python=3.11
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - shell: bash
      env:
        PACKAGES: ${{ inputs.packages }}
      run: |
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
        read -ra packages <<< "$PACKAGES"
        micromamba create --quiet --yes --prefix /opt/tools --channel conda-forge pip "${packages[@]}"
        echo /opt/tools/bin >> "$GITHUB_PATH"
