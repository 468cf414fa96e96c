#!/bin/sh
# Installs the files of one broker. Run it on that broker, as root or as the account of the broker.
# With --create-cluster, the next start creates the cluster. Run it again without that flag afterward.
set -eu

@VARIABLES@

fail() {
    echo "install: $*" >&2
    exit 1
}

# Prints the secrets of a file with a space between them, without line ends or a byte order mark.
secrets() {
    LC_ALL=C tr -cd '!-~\n' <"$1" | sed 's/^---$/ /' | tr -d '\n'
}

# Whether a broker with the secrets $1 accepts one with the secrets $2, which connects with its first.
accepts() {
    case " $1 " in
        *" ${2%% *} "*) ;;
        *) return 1 ;;
    esac
}

cd "$(dirname "$0")"
case "$*" in
    '') ;;
    --create-cluster) [ -f admin.password ] || fail "only the first broker can create the cluster" ;;
    *) fail "expected no argument, or --create-cluster" ;;
esac
if [ -e "$config_dir/secret" ]; then
    installed=$(secrets "$config_dir/secret") new=$(secrets secret)
    if ! accepts "$installed" "$new" || ! accepts "$new" "$installed"; then
        fail "$PWD/secret is neither $config_dir/secret nor the next step of its rotation.
If the cluster has rotated its secret, write the current one to the file secret in the directory of
corelog cluster init, repeat that command, and copy this directory again.
If this host has missed a rotation, overwrite $config_dir/secret with the current secret.
If $config_dir/secret belongs to another cluster that is no longer in use, remove it."
    fi
fi

if [ "$(id -u)" = 0 ]; then
    group=$(id -g "$owner") || fail "the account $owner does not exist; install the package, or create it"
    file_mode=640 directory_mode=750
else
    owner=$(id -u) group=$(id -g) file_mode=600 directory_mode=700
fi

put() {
    install -g "$group" -m "$file_mode" "$1" "$config_dir/$1.new"
    mv "$config_dir/$1.new" "$config_dir/$1"
}

install -d -g "$group" -m "$directory_mode" "$config_dir"
printf '%s\n' "$data_dirs" | while IFS= read -r directory; do
    install -d -o "$owner" -g "$group" -m "$directory_mode" "$directory"
    # Only the first time, because a directory that is empty later may have lost its mount.
    if [ ! -e "$config_dir/secret" ] && grep -q '^data_dirs ' corelog.toml; then
        corelog cluster drive format "$directory"
    fi
done
if [ -f "$config_dir/corelog.toml" ] &&
    ! grep -v '# first start$' "$config_dir/corelog.toml" | cmp -s corelog.toml -; then
    cp -p "$config_dir/corelog.toml" "$config_dir/corelog.toml.old"
    echo "kept the previous configuration as $config_dir/corelog.toml.old"
fi
if [ -f store-options ]; then
    put store-options
fi
for file in ca.pem broker.pem broker.key secret corelog.toml; do
    put $file
done
if [ $# = 0 ]; then
    rm -f "$config_dir/admin.password"
else
    put admin.password
    printf '%s # first start\n' 'create_cluster = true' "$password_setting" >>"$config_dir/corelog.toml"
fi
echo "installed $config_dir/corelog.toml"
