# Publishes a tag such as v0.3.0 after CI passes: images and charts to GHCR, wheels to a GitHub release, and the
# Python client to PyPI.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - name: Check that the tag matches the version in pyproject.toml
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml

  ci:
    needs: version
    uses: ./.github/workflows/ci.yaml

  images:
    needs: ci
    strategy:
      matrix:
        include: # Each architecture is built natively, because compiling under emulation is very slow.
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
      - name: Log in to GHCR
        env:
          TOKEN: ${{ github.token }}
        run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      - run: make image PUSH="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" TAG_SUFFIX=-${{ matrix.architecture }}

  tags-and-chart:
    needs: [images, wheels]
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
      - name: Log in to GHCR
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_ENV"
      - name: Give both architectures one tag
        run: |
          for name in raftkv raftkv-node raftkv-operator; do
            image=$REGISTRY/$name:${GITHUB_REF_NAME#v}
            docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          done
      - name: Push the charts, with the pushed image as the operator's default
        run: |
          sed -i "s|^  repository: raftkv\$|  repository: $REGISTRY/raftkv|" charts/raftkv-operator/values.yaml
          helm package charts/* --destination dist
          for chart in dist/*.tgz; do helm push "$chart" "oci://$REGISTRY/charts"; done

  wheels:
    needs: ci
    runs-on: ubuntu-24.04
    strategy:
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"] # mypyc's modules fit only the version that compiled them.
    container: python:${{ matrix.python }}-bookworm # The wheels run on this glibc and OpenSSL, and on later ones.
    steps:
      - uses: actions/checkout@v6
      - run: make wheel PYTHON=/usr/local/bin/python3
      - uses: actions/upload-artifact@v7
        with:
          name: wheel-${{ matrix.python }}
          path: dist/*.whl

  release:
    needs: tags-and-chart
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - name: Make the links in the client's description absolute
        run: sed -i "s|](\.\./|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/|g" client/README.md
      - run: make pure-wheels
      - uses: actions/upload-artifact@v7
        with:
          name: client
          path: dist/raftkv_client-*.whl
          overwrite: true
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" dist/*.whl --verify-tag --notes "See CHANGELOG.md."
      - name: Report that PyPI is not configured
        if: vars.PUBLISH_CLIENT_TO_PYPI != 'true'
        run: echo "::notice::The Python client was not published to PyPI. CONTRIBUTING.md describes how to enable that."

  pypi: # This job runs none of the repository's code, because it may publish.
    needs: release
    if: vars.PUBLISH_CLIENT_TO_PYPI == 'true'
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: client
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
