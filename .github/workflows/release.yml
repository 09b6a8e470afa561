# Pushing a tag such as v0.1.0 publishes the package with provenance.
# It has to be a trusted publisher on npm, which needs a package that exists: see "Releasing" in CONTRIBUTING.md.
name: release
on:
  push:
    tags: ['v*']
permissions: {}
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    permissions:
      contents: read
    env:
      BILLONCE_TEST_REQUIRE_HISTORY: 1
    steps:
      - uses: actions/checkout@v5
        with:
          # Tests load older releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
          package-manager-cache: false
      # ./dev installs mongod with it. A service container would not do, because tests kill the server.
      - uses: mamba-org/setup-micromamba@v2
      # --long needs it, and ./dev uses apt only as root on Debian.
      - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends redis-server
      - run: test "v$(node -p 'require("./package.json").version')" = "$GITHUB_REF_NAME"
      - run: ./dev check
      - run: ./dev test --full --long
  # A fresh machine with only the root's packages, so that none of tools/ can change the tarball.
  build:
    needs: test
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
          package-manager-cache: false
      - run: npm ci --ignore-scripts --workspaces=false
      - run: npm run build
      # For provenance, npm requires `repository.url` to match the repository that runs the build.
      - name: Pack
        run: |
          home="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          npm pkg set repository.type=git "repository.url=git+$home.git" "homepage=$home#readme" "bugs.url=$home/issues"
          npm pack
      - uses: actions/upload-artifact@v4
        with:
          name: package
          path: billonce-*.tgz
          overwrite: true
  # Any code in this job could publish, so it installs no packages.
  publish:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      id-token: write
    steps:
      # For its npm, which supports trusted publishing.
      - uses: actions/setup-node@v5
        with:
          node-version: 26
          package-manager-cache: false
      - uses: actions/download-artifact@v4
        with:
          name: package
      - run: npm publish ./billonce-*.tgz --provenance --access public --ignore-scripts
  # A separate job, so that no dependency runs with write permission and a rerun does not publish again.
  attach:
    needs: publish
    runs-on: ubuntu-latest
    timeout-minutes: 5
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: package
      - name: Attach
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          if gh release view "$GITHUB_REF_NAME"; then
            gh release upload "$GITHUB_REF_NAME" billonce-*.tgz --clobber
          else
            gh release create "$GITHUB_REF_NAME" billonce-*.tgz --verify-tag \
              --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
          fi
