# The shell in which the tests type the manual's commands. Only `kubectl exec` needs a kubelet, so
# it uses the script that pod.py writes for each running container, and waits for that script.
set -eu -o pipefail
shopt -s expand_aliases

kubectl() {
    if [ "$1" != exec ]; then
        command kubectl --namespace "$NAMESPACE" --warnings-as-errors "$@"
        return
    fi
    local pod container=main input=/dev/null
    while shift && [ "$1" != -- ]; do
        case $1 in
            -i) input=/dev/stdin ;;
            -c) shift && container=$1 ;;
            *) pod=$1 ;;
        esac
    done
    local entrance=$PODS/$pod.$container
    timeout 120 sh -c 'until [ -e "$0" ]; do sleep 0.1; done' "$entrance"
    sh "$entrance" "${@:2}" <"$input"
}
