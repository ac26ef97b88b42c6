# The shell in which the tests type the manual's commands for a real kubelet. The manual says to
# repeat a command whose container has not started yet, so `kubectl exec` waits for the container.
set -eu -o pipefail
shopt -s expand_aliases

kubectl() {
    local word target=()
    if [ "$1" = exec ]; then
        for word in "$@"; do
            [ "$word" != -- ] || break
            [ "$word" = -i ] || target+=("$word")
        done
        until command kubectl --namespace "$NAMESPACE" "${target[@]}" -- true &>/dev/null; do
            sleep 2
        done
    fi
    command kubectl --namespace "$NAMESPACE" --warnings-as-errors "$@"
}
