name: Scheduled

on:
  schedule:
    - cron: "17 1 * * *"
    # The job `plan` recognizes the weekly run by this text.
    - cron: "17 7 * * 6"
  workflow_dispatch:
    inputs:
      run:
        description: The gate and all slots (nightly), or the release rows (weekly)
        type: choice
        options: [nightly, weekly]

permissions:
  contents: read

jobs:
  # All jobs take their seed from this job, so a job that starts after midnight has the same seed.
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      seed: ${{ steps.plan.outputs.seed }}
      jobs: ${{ steps.plan.outputs.jobs }}
    steps:
      - uses: actions/checkout@v7
      - id: plan
        shell: bash
        env:
          RUN: ${{ inputs.run || (github.event.schedule == '17 7 * * 6' && 'weekly') || 'nightly' }}
        run: .ci/schedule "$RUN" | tee -a "$GITHUB_OUTPUT"

  run:
    name: ${{ matrix.arguments }}
    needs: plan
    strategy:
      fail-fast: false
      # The limit leaves runners for the checks of pull requests.
      max-parallel: 12
      matrix:
        arguments: ${{ fromJSON(needs.plan.outputs.jobs) }}
    runs-on: ubuntu-24.04
    # The build may take 40 minutes, and a release row three hours. GitHub ends a job after six.
    timeout-minutes: 300
    container:
      image: rust:1.100-trixie
      # The first line is as in ci.yml. The second line lets the first step free disk space.
      options: >-
        --privileged --init --volume /dev:/dev
        --volume /usr/local/lib/android:/unused/android --volume /usr/share/dotnet:/unused/dotnet
    env:
      CI_SEED: ${{ needs.plan.outputs.seed }}
      ARGUMENTS: ${{ matrix.arguments }}
    steps:
      # The script needs 15 GiB after the build, which is more than a runner guarantees.
      - name: Delete the runner's unused SDKs
        run: find /unused -mindepth 2 -delete && df -h .
      - uses: actions/checkout@v7
        with:
          # Some rows build the previous release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # .ci/tools installs the other languages' toolchains with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Run the rows
        shell: bash
        run: |
          echo "To reproduce at $GITHUB_SHA: CI_SEED=$CI_SEED .ci/run $ARGUMENTS" | tee -a "$GITHUB_STEP_SUMMARY"
          read -ra arguments <<<"$ARGUMENTS"
          .ci/run "${arguments[@]}"
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: logs ${{ matrix.arguments }} ${{ github.run_attempt }}
          path: |
            target/ci/times.tsv
            target/ci/logs
