apiVersion: v2
name: quorate-service
description: A service that embeds quorate, as a Deployment with a Lease as its anchor
type: application
version: 0.11.0
# The stop hook `sleep` is enabled by default from this version on.
kubeVersion: ">=1.30.0-0"
keywords: [quorate, leader-election, lock]
