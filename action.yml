name: Deploy with Fairlead
description: Installs the Fairlead client, applies a manifest or a Compose file, and waits for the release. It can preview a pull request instead.
branding: {icon: anchor, color: blue}

inputs:
  api:
    description: URL of the control plane, such as https://fairlead.example.com:7700.
    required: true
  token:
    description: A user's token, from `fairlead auth add-user`. Keep it in a secret.
    required: true
  file:
    description: Manifest, directory of manifests or Compose file to apply.
    default: compose.yaml
  app:
    description: Name of a Compose file's application. A preview needs it.
    default: ""
  preview:
    description: With `true`, applies the file as a preview of the pull request, or deletes that preview if the pull request is closed.
    default: "false"
  args:
    description: Further flags for `fairlead apply`, separated by white space, such as `--verify` or `--dry-run`.
    default: ""
  version:
    description: Release of the client, such as v0.1.0. Needed unless the action is used by a release's tag.
    default: ""
  releases:
    description: URL under which the releases' files are, for a mirror.
    default: https://github.com/fairlead-platform/fairlead/releases/download

outputs:
  url:
    description: URL of the first public service of a Compose file, preferring one with a host name.
    value: ${{ steps.apply.outputs.url }}

runs:
  using: composite
  steps:
    # Inputs reach the scripts only through the environment, so that none can inject a command.
    - name: Install the client
      shell: bash
      env:
        VERSION: ${{ inputs.version }}
        ACTION_REF: ${{ github.action_ref }}
        RELEASES: ${{ inputs.releases }}
      run: |
        version=${VERSION:-$ACTION_REF}
        if [[ ! $version =~ ^v?[0-9]+\.[0-9]+\.[0-9]+[-.0-9A-Za-z]*$ ]]; then
          echo "::error::'$version' is not a release. Set the input 'version', for example to v0.1.0."
          exit 2
        fi
        version=${version#v}
        case $RUNNER_OS/$RUNNER_ARCH in
          Linux/X64) platform=linux_amd64 ;;
          Linux/ARM64) platform=linux_arm64 ;;
          macOS/X64) platform=darwin_amd64 ;;
          macOS/ARM64) platform=darwin_arm64 ;;
          *) echo "::error::Use a Linux or macOS runner, not $RUNNER_OS/$RUNNER_ARCH." && exit 2 ;;
        esac
        archive=fairlead-client_${version}_$platform.tar.gz
        cd "$(mktemp -d "$RUNNER_TEMP/fairlead.XXXXXX")"
        curl -fsSL --retry 3 -O "$RELEASES/v$version/$archive" -O "$RELEASES/v$version/SHA256SUMS"
        if ! grep -qxF "$(openssl dgst -sha256 -r "$archive" | cut -d ' ' -f 1)  $archive" SHA256SUMS; then
          echo "::error::$archive does not match the release's SHA256SUMS."
          exit 1
        fi
        tar -xzf "$archive" fairlead
        echo "$PWD" >>"$GITHUB_PATH"
    - name: Apply
      id: apply
      shell: bash
      env:
        FAIRLEAD_API: ${{ inputs.api }}
        FAIRLEAD_TOKEN: ${{ inputs.token }}
        MANIFEST: ${{ inputs.file }}
        APPLY_ARGS: ${{ inputs.args }}
        APPLY_APP: ${{ inputs.app }}
        APPLY_PREVIEW: ${{ inputs.preview }}
        PULL_NUMBER: ${{ github.event.pull_request.number }}
        PULL_STATE: ${{ github.event.pull_request.state }}
      run: |
        if [[ -z $FAIRLEAD_API || -z $FAIRLEAD_TOKEN ]]; then
          echo "::error::Set the inputs 'api' and 'token'. Secrets are empty in pull requests from forks."
          exit 2
        fi
        target=()
        if [[ -n $APPLY_APP ]]; then
          target+=("--app=$APPLY_APP")
        fi
        case $APPLY_PREVIEW in
          false) ;;
          true)
            if [[ -z $APPLY_APP || -z $PULL_NUMBER ]]; then
              echo "::error::A preview needs the input 'app', and a pull_request event."
              exit 2
            fi
            target+=("--preview=pr-$PULL_NUMBER")
            if [[ $PULL_STATE == closed ]]; then
              exec fairlead delete "${target[@]}"
            fi
            ;;
          *) echo "::error::The input 'preview' must be true or false." && exit 2 ;;
        esac
        set -f
        output=$(mktemp "$RUNNER_TEMP/fairlead.XXXXXX")
        fairlead apply -f "$MANIFEST" "${target[@]}" $APPLY_ARGS | tee "$output"
        # A Compose file's release ends with a line for each public service. Only local clients can use a .localhost name.
        url=$(awk '$1 ~ /^[a-z0-9-]+:$/ && $2 ~ /^https?:\/\// {
          if ($2 !~ /\.localhost[:\/]/) { best = $2; exit }
          if (best == "") best = $2
        } END { print best }' "$output")
        if [[ -n $url ]]; then
          echo "url=$url" >>"$GITHUB_OUTPUT"
          echo "Deployed at <$url>" >>"$GITHUB_STEP_SUMMARY"
        fi
