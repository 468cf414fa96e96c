# Runs the qualification at full size, with new simulator seeds. It records nothing in the repository.
name: Qualification

on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  qualify:
    strategy:
      fail-fast: false
      matrix:
        # Each entry must finish within the six hours that a job may take.
        parts:
          - seeds
          - sweeps
          - model mutants
          - "fuzz:[a-g]*"
          - "fuzz:[h-l]*"
          - "fuzz:[!a-l]*"
          - system upgrade
          - faults unit
          - clients
          - soak
          - artifacts docs licenses
          - suite
    runs-on: ubuntu-24.04
    timeout-minutes: 355
    container:
      image: rust:1.100-bookworm
      # The tests use io_uring, network namespaces, FUSE and loop devices.
      options: --privileged --init --ulimit memlock=-1 --volume /dev:/dev
    env:
      CARGO_INCREMENTAL: "0"
      PARTS: ${{ matrix.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade tests build an earlier release.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - name: Install Maven
        shell: bash
        env:
          VERSION: 3.10.3
        run: |
          curl -fsSL "https://archive.apache.org/dist/maven/maven-3/$VERSION/binaries/apache-maven-$VERSION-bin.tar.gz" | tar -xz -C /opt
          echo "/opt/apache-maven-$VERSION/bin" >>"$GITHUB_PATH"
      - name: Qualify
        shell: bash
        run: |
          read -ra parts <<<"$PARTS"
          ./test --long --full --trial --first-seed $((1000000000 + GITHUB_RUN_NUMBER * 1000000)) "${parts[@]}"
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: qualification-${{ strategy.job-index }}
          path: |
            target/qualification
            !target/qualification/programs
            !target/qualification/corpus
            !target/qualification/locks
            !target/qualification/soak/data
