#!/bin/bash
# Serves one HTTP request on standard input and output: Git's smart protocol below /git, and webhooks elsewhere.
read -r method target _
length=0 authorization='' encoding='' type=''
while IFS=': ' read -r name value && [[ -n $value ]]; do
    value=${value%$'\r'}
    case ${name,,} in
    content-length) length=$value ;;
    content-type) type=$value ;;
    content-encoding) encoding=$value ;;
    authorization) authorization=$value ;;
    esac
done
respond() { printf 'HTTP/1.1 %s\r\nConnection: close\r\n%b' "$1" "${2-Content-Length: 0\r\n\r\n}"; }

if [[ $target == /git/* ]]; then
    if [[ $authorization != "Basic $(printf %s "$LOGIN" | base64)" ]]; then
        respond '401 Unauthorized' 'WWW-Authenticate: Basic realm="git"\r\nContent-Length: 0\r\n\r\n'
        exit
    fi
    respond '200 OK' ''
    path=${target#/git}
    GIT_PROJECT_ROOT=/home/git GIT_HTTP_EXPORT_ALL=1 REQUEST_METHOD=$method PATH_INFO=${path%%\?*} QUERY_STRING=${path#*\?} \
        CONTENT_LENGTH=$length CONTENT_TYPE=$type HTTP_CONTENT_ENCODING=$encoding exec git http-backend
fi

body=$(head -c "$length" | tr '\n' '|')
name=${target##*/}
case $(cat "/run/hooks/$name.mode" 2>/dev/null) in
fail) respond '500 Internal Server Error' ;;
hang) touch "/run/hooks/$name.hangs" && timeout 60 cat >/dev/null ;;
*) echo "$method $type $body" >>"/run/hooks/$name" && respond '200 OK' ;;
esac
