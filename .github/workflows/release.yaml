# Builds a release from a tag such as v0.2.0, signs its files and publishes them. `make release` does the work.
name: release
on:
  push:
    tags: ["v*"]
permissions: {}
jobs:
  test:
    uses: ./.github/workflows/ci.yaml
    permissions:
      contents: read
  test-long:
    uses: ./.github/workflows/long.yaml
    permissions:
      contents: read
  build:
    runs-on: ubuntu-latest
    container: python:3.14-trixie
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: make release IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}" URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" ARGS="--tag $GITHUB_REF_NAME"
        shell: bash
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: dist
  publish:
    needs: [test, test-long, build]
    runs-on: ubuntu-latest
    permissions:
      artifact-metadata: write
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - uses: actions/attest@v4
        with:
          subject-path: "*"
      - run: echo "$GH_TOKEN" | buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
      - run: buildah manifest create crier
      - run: buildah manifest add crier oci-archive:crier-image-amd64.tar
      - run: buildah manifest add crier oci-archive:crier-image-arm64.tar
      - run: buildah manifest push --all crier "docker://ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
      - run: echo "$GH_TOKEN" | helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
      - run: for chart in crier-*.tgz metallb-*.tgz; do helm push "$chart" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"; done
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --title "Crier ${GITHUB_REF_NAME#v}" --notes-file release-notes.md -- *
