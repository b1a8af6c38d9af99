#!/usr/bin/env bash
# Installs the applications of the named recipes under .build/apps. Debian's packages are listed in README.md.
set -euo pipefail
mkdir -p "$(dirname "$0")/../../.build/apps"
cd "$(dirname "$0")/../../.build/apps"

pip() {
  [ -d python ] || python3 -m venv python
  python/bin/pip install -q --disable-pip-version-check "$@"
}
conda() { micromamba "$([ -d conda ] && echo install || echo create)" -q -y -p "$PWD/conda" -c conda-forge "$@"; }

for recipe; do
  case $recipe in
    django) pip 'django==5.2.*' ;;
    vite) npm install --silent --prefix vite vite@8 ;;
    redis) pip 'redis==8.*' ;;
    mongodb) pip 'pymongo==4.*' && conda mongodb ;;
    s3) pip 'boto3==1.*' && conda seaweedfs ;;
    jupyter) pip 'jupyter-server==2.*' ipykernel websocket-client ;;
    kafka*)
      pip 'confluent-kafka==2.*'
      echo '<project><modelVersion>4.0.0</modelVersion><groupId>example</groupId><artifactId>kafka</artifactId><version>1</version><dependencies>
        <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version></dependency>
        </dependencies></project>' >pom.xml
      mvn -q dependency:copy-dependencies -DoutputDirectory=kafka
      ;;
  esac
done
