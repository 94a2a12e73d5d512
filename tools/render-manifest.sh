#!/usr/bin/env bash
# Prints docs/deploy/anchored.yaml, which is the chart with its default values. Needs Helm.
#
#   tools/render-manifest.sh >docs/deploy/anchored.yaml
set -euo pipefail
cd "$(dirname "$0")/.."

cat <<'END'
# A service with an anchor: no volumes, no stable names, and ordinary updates (docs/anchors.md).
# This file is generated from the chart beside it, whose values.yaml explains the settings.
# Replace the image, which stands for the service of docs/service.md, and run:
#
#   openssl rand -hex 32 | kubectl create secret generic orders --from-file=secret=/dev/stdin
#   kubectl apply -f anchored.yaml
#
# If your installed manifest has a Lease, first read docs/deploy/README.md, "Taking the Lease out of
# a manifest".
END
# Versions of Helm differ in their blank lines, and in the version of Kubernetes that they assume.
helm template orders docs/deploy/chart --kube-version 1.34.0 \
    --set-string image.repository=orders,image.tag=1 |
    grep -v -e '^# Source: ' -e '^$'
