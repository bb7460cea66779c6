# shellcheck shell=bash
# Installs the programs of `test` and `trial`, if they are missing, and keeps them away from AWS.

aws=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
root=$(cd "$aws/../.." && pwd)
clients=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")/clients
terraform_packages="terraform=1.15.5 terraform-provider-aws=6.46.0 terraform-provider-random=3.9.0"

unset "${!AWS_@}" "${!TF_VAR_@}"
export AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=testing AWS_SECRET_ACCESS_KEY=testing AWS_REGION=eu-west-1
export AWS_CONFIG_FILE=/dev/null AWS_SHARED_CREDENTIALS_FILE=/dev/null
export CHECKPOINT_DISABLE=1 TF_IN_AUTOMATION=1 PYTHONDONTWRITEBYTECODE=1
# Terraform and its providers then spend less time on garbage collection.
export GOGC=400

# Sets TERRAFORM to the program, or to nothing if there is none. TERRAFORM_PLUGINS is the directory
# of the providers, or nothing if `terraform init` must download them.
need_terraform() {
    local prefix=$clients/terraform
    export TERRAFORM='' TERRAFORM_PLUGINS=''
    if ! command -v micromamba >/dev/null; then
        TERRAFORM=$(command -v terraform || true)
        export TF_PLUGIN_CACHE_DIR=$clients/terraform-plugins
        mkdir -p "$TF_PLUGIN_CACHE_DIR"
        return
    fi
    if [ "$(cat "$prefix.stamp" 2>/dev/null)" != "$terraform_packages" ]; then
        echo "installing Terraform and its providers under $prefix"
        rm -rf "$prefix"
        # shellcheck disable=SC2086 # One word for each package.
        micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge $terraform_packages
        echo "$terraform_packages" >"$prefix.stamp"
    fi
    TERRAFORM=$prefix/bin/terraform TERRAFORM_PLUGINS=$prefix/plugins
    export TF_CLI_CONFIG_FILE=/dev/null
}

need_linters() {
    need_python_packages cfn-lint "$aws/checks/requirements.txt"
}

# need_python_packages NAME FILE: installs the requirements in FILE into an environment of their own.
need_python_packages() {
    local environment=$clients/$1 wanted=$2
    cmp -s "$wanted" "$environment.stamp" && return
    echo "installing $1 under $environment"
    python3 -m venv "$environment" || {
        echo "Install Python 3.15 or later with its module venv (Debian: python3-venv), and run this again." >&2
        exit 1
    }
    "$environment/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$wanted"
    cp "$wanted" "$environment.stamp"
}
