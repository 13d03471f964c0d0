name: Tools
description: Puts the tools that scripts/ci.sh needs on PATH. The runner's own versions are too old.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: actions/setup-go@v7
      with:
        go-version: "1.27"
        cache-dependency-path: tests/clients/adapters/go/go.sum
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: 25
    - name: Fetch Maven, with the runner's older Maven
      shell: bash
      working-directory: ${{ runner.temp }}
      env:
        VERSION: 3.10.3
      run: |
        mvn --batch-mode --quiet org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy \
          -Dartifact="org.apache.maven:apache-maven:$VERSION:tar.gz:bin" -DoutputDirectory="$PWD"
        tar -xf "apache-maven-$VERSION-bin.tar.gz"
        echo "$PWD/apache-maven-$VERSION/bin" >>"$GITHUB_PATH"
