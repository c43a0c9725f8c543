# Tests the CRDs, the admission policies and the charts on the oldest supported Kubernetes and on the newest release.
name: Kubernetes versions

on:
  schedule:
    - cron: "43 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  api-server:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        channel: [stable-1.30, stable]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # The runner's root file system has no barriers, so the tests could not use the default durability level.
      - run: sudo mount --options remount,barrier /
      - run: sudo apt-get update && sudo apt-get install --yes libssl-dev pkg-config python3-dev python3-venv
      - name: Download the control plane
        env:
          CHANNEL: ${{ matrix.channel }}
        run: |
          version=$(curl --fail --silent --show-error --location "https://dl.k8s.io/release/$CHANNEL.txt")
          mkdir "$RUNNER_TEMP/kubernetes" && cd "$RUNNER_TEMP/kubernetes"
          for name in kube-apiserver kube-controller-manager kube-scheduler; do
            url=https://dl.k8s.io/release/$version/bin/linux/amd64/$name
            curl --fail --silent --show-error --location --remote-name-all "$url" "$url.sha256"
            echo "$(cat "$name.sha256")  $name" | sha256sum --check
            chmod +x "$name"
          done
          echo "$PWD" >>"$GITHUB_PATH"
      - run: make test-api-server
