---
- name: Read the inventory
  ansible.builtin.set_fact:
    tamada_hosts: '{{ tamada_text | from_yaml }}'
  vars:
    tamada_text: |
      {% for group, kind in [('databases', 'database'), ('witnesses', 'witness'), ('applications', 'application')] %}
      {% for host in groups['tamada_' ~ group] | default([]) %}
      {% set its = hostvars[host] %}
      {% set name = its.tamada_name | default(its.inventory_hostname_short) %}
      {% set address = its.tamada_address | default(its.ansible_host) | default(host) | lower %}
      {% set has_pooler = kind == 'application' and its.tamada_pooler | default(false) | bool %}
      - host: '{{ host }}'
        name: '{{ name }}'
        address: '{{ address }}'
        kind: {{ 'pooler' if has_pooler else kind }}
        arguments:
          - '{{ '--witness=' if kind == 'witness' else '' }}{{ name }}={{ address }}'
      {% if has_pooler %}
          - --pooler
      {% elif kind != 'application' and its.tamada_site is defined %}
          - '--site={{ its.tamada_site }}={{ name }}'
      {% endif %}
      {% endfor %}
      {% endfor %}
