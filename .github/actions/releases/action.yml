name: Earlier releases
description: Keeps the binaries of earlier releases, which the upgrade tests would otherwise compile in each run

runs:
  using: composite
  steps:
    - uses: actions/cache@v5
      with:
        path: target/releases/*/forebay
        # The Makefile names the commits. Each binary is in the folder of its commit, so an earlier
        # cache is still right.
        key: releases-${{ github.job }}-${{ hashFiles('Makefile') }}
        restore-keys: releases-${{ github.job }}-
