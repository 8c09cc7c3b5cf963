apiVersion: v2
name: quicraft
description: A cluster of any program on Quicraft's Node, by default the notes example
version: 0.1.0
