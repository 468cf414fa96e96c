name: Set up
description: Installs what ./test expects in addition to the Rust image.
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    # The builds of actions/setup-python need a newer C library than the image has.
    - name: Install Python
      shell: bash
      run: |
        micromamba create --quiet --yes --prefix /opt/python --override-channels --channel conda-forge "python=$(cat .python-version)"
        ln -s /opt/python/bin/python3 /usr/local/bin/
    - uses: actions/setup-node@v6
      with:
        node-version: 26
        package-manager-cache: false
    - uses: actions/setup-go@v6
      with:
        go-version-file: tests/clients/go/go.mod
        cache: false
    - shell: bash
      run: |
        rustup component add clippy rustfmt
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
