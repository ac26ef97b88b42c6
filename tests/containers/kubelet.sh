# The shell in which the tests type the manual's commands for a real kubelet. The manual says to
# repeat a command whose container has not started yet, so `kubectl exec` waits for the container.
#
# On the emulated machine, connecting can exceed a command's timeout. Its exit code 5 says that it
# is safe to retry, so it gets two more attempts, unless the first has consumed its input.
set -eu -o pipefail
shopt -s expand_aliases

kubectl() {
    local word attempt status attempts=3 target=()
    if [ "$1" = exec ]; then
        for word in "$@"; do
            [ "$word" != -- ] || break
            if [ "$word" = -i ]; then
                attempts=1
            else
                target+=("$word")
            fi
        done
        until command kubectl --namespace "$NAMESPACE" "${target[@]}" -- true &>/dev/null; do
            sleep 2
        done
    fi
    for attempt in $(seq "$attempts"); do
        command kubectl --namespace "$NAMESPACE" --warnings-as-errors "$@" && return
        status=$?
        if [ "$status" != 5 ] || [ "$attempt" = "$attempts" ]; then
            return "$status"
        fi
    done
}
